//! `INFO`: renders a metrics snapshot with Redis' sections and field names.

use std::fmt::{Display, Write};

use crate::base::compat::{MODULE_VERSION, MODULES};
use crate::base::escape;

use super::exposition::render_prometheus;
use super::sections::{
    write_clients, write_cluster, write_commandstats, write_cpu, write_errorstats, write_eventual,
    write_keyspace, write_latencystats, write_memory, write_node, write_persistence, write_raft,
    write_replication, write_server, write_stats,
};
use super::snapshot::MetricsSnapshot;

/// A section's name as an argument of `INFO`, its heading, whether `INFO default` includes it, and its renderer.
type Section = (
    &'static str,
    &'static str,
    bool,
    fn(&MetricsSnapshot, &mut InfoWriter),
);

const SECTIONS: &[Section] = &[
    ("server", "Server", true, write_server),
    ("clients", "Clients", true, write_clients),
    ("memory", "Memory", true, write_memory),
    ("persistence", "Persistence", true, write_persistence),
    ("stats", "Stats", true, write_stats),
    ("replication", "Replication", true, write_replication),
    ("raft", "Raft", true, write_raft),
    ("node", "Node", false, write_node),
    ("eventual", "Eventual", false, write_eventual),
    ("cpu", "CPU", true, write_cpu),
    ("modules", "Modules", true, write_modules),
    ("commandstats", "Commandstats", false, write_commandstats),
    ("errorstats", "Errorstats", true, write_errorstats),
    ("latencystats", "Latencystats", false, write_latencystats),
    ("cluster", "Cluster", true, write_cluster),
    ("keyspace", "Keyspace", true, write_keyspace),
];

fn write_modules(snapshot: &MetricsSnapshot, lines: &mut InfoWriter) {
    for name in MODULES.iter().filter(|_| snapshot.has_modules) {
        lines.add(
            "module",
            format_args!(
                "name={name},ver={MODULE_VERSION},api=1,filters=0,usedby=[],using=[],options=[]"
            ),
        );
    }
}

/// Renders `INFO` for the case-insensitive section names; no name means `default`. `everything` selects all sections,
/// and `all` omits only the modules, as in Redis. Unknown names are ignored.
///
/// `prometheus` as the only name selects Prometheus' text format instead.
pub fn render_info<S: AsRef<str>>(sections: &[S], snapshot: &MetricsSnapshot) -> String {
    if let [name] = sections
        && name.as_ref().eq_ignore_ascii_case("prometheus")
    {
        return render_prometheus(snapshot);
    }
    let named = |wanted: &str| {
        sections
            .iter()
            .any(|name| name.as_ref().eq_ignore_ascii_case(wanted))
    };
    let default = sections.is_empty() || named("default");
    let everything = named("everything");
    let all = everything || named("all");
    let mut lines = InfoWriter(String::new());
    for &(name, heading, in_default, write) in SECTIONS {
        let is_selected =
            named(name) || (default && in_default) || (all && (everything || name != "modules"));
        if is_selected {
            if !lines.0.is_empty() {
                lines.0.push_str("\r\n");
            }
            let _ = write!(lines.0, "# {heading}\r\n");
            write(snapshot, &mut lines);
        }
    }
    lines.0
}

/// Whether [`render_info`] reads [`MetricsSnapshot::commands`] for these lower-case section names.
pub fn needs_command_stats(sections: &[String]) -> bool {
    let names = [
        "all",
        "commandstats",
        "everything",
        "latencystats",
        "prometheus",
    ];
    sections.iter().any(|name| names.contains(&name.as_str()))
}

/// Whether [`render_info`] writes the section `keyspace` for these lower-case section names.
pub fn has_keyspace_section(sections: &[String]) -> bool {
    let names = ["all", "default", "everything", "keyspace"];
    sections.is_empty() || sections.iter().any(|name| names.contains(&name.as_str()))
}

/// A buffer of `name:value` lines.
pub(super) struct InfoWriter(String);

impl InfoWriter {
    pub fn add(&mut self, name: &str, value: impl Display) -> &mut Self {
        let value = value.to_string();
        let (name, value) = (escape::line(name), escape::line(&value));
        // Writing to a string cannot fail.
        let _ = write!(self.0, "{name}:{value}\r\n");
        self
    }

    /// Adds the field `name` with a byte count, and the field `<name>_human` with the same size in readable units.
    pub fn add_bytes(&mut self, name: &str, bytes: u64) -> &mut Self {
        self.add(name, bytes);
        self.add(&format!("{name}_human"), format_human_bytes(bytes))
    }

    /// Adds Redis fields that are always 0 in this server.
    pub fn add_zeros(&mut self, names: &[&str]) -> &mut Self {
        names.iter().fold(self, |lines, name| lines.add(name, 0))
    }

    pub fn add_flag(&mut self, name: &str, value: bool) -> &mut Self {
        self.add(name, value as u8)
    }
}

/// Formats a size in Redis' human-readable form: `512B`, `1.50K`, `2.00M`.
pub fn format_human_bytes(bytes: u64) -> String {
    let mut value = bytes as f64;
    if bytes < 1024 {
        return format!("{bytes}B");
    }
    for unit in ["K", "M", "G", "T", "P"] {
        value /= 1024.0;
        if value < 1024.0 || unit == "P" {
            return format!("{value:.2}{unit}");
        }
    }
    format!("{bytes}B")
}

#[cfg(test)]
#[path = "info_tests.rs"]
mod tests;
