//! Code written against version 0.1.0. Never adapt its calls to a newer API: a change that breaks
//! them also breaks users' programs.
//!
//! `scripts/api` checks every public name and type; these tests use the library as its users do. They omit
//! type annotations where a user may, because a default type parameter does not help inference.

mod group;
mod machine;
mod replica;
mod session;
mod tools;
