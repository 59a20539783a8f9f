//! The cluster's health: the one verdict that `quorate status`, the console and the metrics show.
//!
//! A [`Survey`] holds the `INFO` fields of all nodes. It starts from one node, the *seed*, which asks the others over
//! the peer port (`collector.rs`). A tool adds the nodes that only it can reach. A [`Report`] is a pure function of a
//! survey.
//!
//! | file | what it does |
//! |---|---|
//! | `survey` | the nodes' fields, and which nodes remain to be asked |
//! | `report`, `member`, `outages`, `archive`, `backup` | evaluate one Raft group |
//! | `groups` | adds the problems that span groups |
//! | `problem` | the kinds of problems, each with its next step |
//! | `json` | renders a report |
//!
//! Invariants
//! - A cluster is as healthy as its worst problem, and healthy without one.
//! - Any field may be missing, because a node may run an earlier release.
//!
//! Not done here: background polling. An unobserved cluster sends no extra messages.

mod archive;
mod backup;
mod collector;
mod groups;
mod json;
mod member;
mod outages;
mod problem;
mod report;
mod survey;
#[cfg(test)]
mod tests;

pub use backup::Backup;
pub use collector::SurveyCollector;
pub use member::Member;
pub use outages::Step;
pub use problem::Health;
pub use report::Report;
pub use survey::{InfoRecord, NOT_JOINED_MESSAGE, NodeInfo, ProbeError, Survey, client_address};
