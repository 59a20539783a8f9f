//! The command line, and the tools for migration and backups.

mod command_line;
mod migration;
