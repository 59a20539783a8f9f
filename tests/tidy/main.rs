//! Checks of the repository's conventions (ARCHITECTURE.md, "Layers").
//!
//! Each test reads the tree as text and lists every violation of its rule. The tables at the top of each file define
//! the rules: change one together with ARCHITECTURE.md, in a commit that says why.

mod cycles;
mod docs;
mod gate;
mod layers;
mod lints;
mod sizes;
mod source;
