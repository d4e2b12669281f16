//! A program that was written against the first release (a601d3f). It must compile and pass for good, so it is not
//! edited: what breaks it breaks the programs of others.
//!
//! `scripts/api` checks every public name and type; these tests use the library as its users do. They leave types out
//! where a user may, for a type parameter with a default is no help to inference.

mod group;
mod machine;
mod replica;
mod session;
mod tools;
