//! Commands whose behaviour depends on a running node.

mod acl;
mod blocking;
mod bloom;
mod differences;
mod differential;
mod every_command;
mod expiry;
mod json;
mod many_arguments;
mod newer_commands;
mod script_diagnostics;
mod script_kill;
mod script_limits;
mod script_undo;
mod scripts;
mod sort;
mod streams;
mod time_limits;
mod transaction_order;
mod transactions;
mod user_text;
mod watch;
