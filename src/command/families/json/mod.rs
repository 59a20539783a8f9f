//! The `JSON.*` commands. `data/value/json/` has the documents and paths.
//!
//! Invariants
//! - A write first makes a [`plan::Plan`] from the unchanged document, and only that step can fail.
//! - A command that changes nothing does not mark the key as written.
//!
//! With a JSONPath, a command replies with one result for each selected value, and null for a value of another type.
//! With a legacy path, a read replies for the first value and a write for the last, and another type is an error.

mod arrays;
mod document;
mod inspect;
mod plan;
mod propagation;
mod read;
mod scalars;
mod specs;
mod write;

pub(in crate::command) use specs::SPECS;
