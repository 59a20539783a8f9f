//! Parses the fields of another server's `INFO` reply.

use super::Reply;

/// The text of an `INFO` reply. If the server replied with an error, all fields are missing.
pub struct Info(pub String);

impl Info {
    pub fn from_reply(reply: &Reply) -> Info {
        Info(reply.text())
    }

    pub fn field(&self, name: &str) -> Option<&str> {
        let mut lines = self.0.lines();
        lines.find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.trim()))
    }

    /// The field's value, or an empty string if the field is missing.
    pub fn text(&self, name: &str) -> &str {
        self.field(name).unwrap_or_default()
    }

    /// # Errors
    /// The field is missing or is not a number.
    pub fn number(&self, name: &str) -> Result<u64, String> {
        let number = self.text(name).parse();
        number.map_err(|_| format!("INFO replication has no {name}"))
    }

    /// Whether the server is a Redis Cluster node; `None` if the field is missing.
    pub fn is_cluster(&self) -> Option<bool> {
        Some(self.field("cluster_enabled")? == "1")
    }
}
