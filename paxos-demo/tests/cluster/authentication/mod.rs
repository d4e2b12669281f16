//! Groups with keys, as processes: how keys change while clients write, what a hostile neighbour achieves, and
//! what a group says that got its keys by half.

mod clients;
mod encryption;
mod half;
mod neighbour;
mod rotation;
mod site;
mod spoofer;
