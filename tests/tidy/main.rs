//! The house rules that a machine can check (ARCHITECTURE.md, "Layers").
//!
//! Each test reads the tree as text and lists every place that breaks its rule. The tables at the
//! head of each file are the rules: change one together with ARCHITECTURE.md, in a commit that
//! says why.

mod cycles;
mod docs;
mod gate;
mod layers;
mod lints;
mod sizes;
mod source;
