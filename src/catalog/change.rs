//! The log encoding of changes to the catalog (the replicated state other than keys, held as tables of name-value
//! rows). A checkpoint stores the whole catalog in the same encoding, as one change that inserts every row.
//!
//! | bytes | meaning |
//! |---|---|
//! | 1 | format version, currently 1 |
//! | 1 | 1 if the change applies only to an uninitialized catalog, else 0 |
//! | rest | the rows, one after another |
//!
//! A row consists of its table number (1 byte), an operation byte (1 for a put, 0 for a removal), its name and, for a
//! put, its value. Name and value are length-prefixed (4 bytes, little-endian).

use crate::data::value::{ByteReader, DeserializeError};

use super::restored::RESTORING_ROW;
use super::{Feature, Table, VERSION_ROW, version};

const FORMAT_VERSION: u8 = 1;

const OP_REMOVE: u8 = 0;
const OP_PUT: u8 = 1;

/// An atomic update of the catalog: row puts and removals, applied in order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CatalogChange {
    /// The change is ignored if the catalog is already initialized. The leader that proposes the initial rows may not
    /// have applied the entire log, and so may not know that an earlier leader wrote them.
    pub only_if_uninitialized: bool,
    pub rows: Vec<Row>,
}

/// A write to one catalog row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    pub table: Table,
    pub name: Vec<u8>,
    /// The new value; `None` removes the row.
    pub value: Option<Vec<u8>>,
}

impl Row {
    pub(super) fn put(table: Table, name: &[u8], value: Vec<u8>) -> Row {
        Row {
            table,
            name: name.to_vec(),
            value: Some(value),
        }
    }

    pub(super) fn remove(table: Table, name: &[u8]) -> Row {
        Row {
            table,
            name: name.to_vec(),
            value: None,
        }
    }
}

impl CatalogChange {
    /// A change that sets cluster-wide settings. Values are in the format of `CONFIG GET`.
    pub fn from_settings(pairs: &[(String, String)]) -> CatalogChange {
        let row = |(name, value): &(String, String)| Row {
            table: Table::Settings,
            name: name.clone().into_bytes(),
            value: Some(value.clone().into_bytes()),
        };
        CatalogChange {
            only_if_uninitialized: false,
            rows: pairs.iter().map(row).collect(),
        }
    }

    /// Adds a row that raises the cluster version to `version`.
    pub fn with_version(mut self, version: u16) -> CatalogChange {
        self.rows.push(Row {
            table: Table::Cluster,
            name: VERSION_ROW.to_vec(),
            value: Some(version.to_string().into_bytes()),
        });
        self
    }

    /// The cluster version that this change sets, if any.
    pub fn version(&self) -> Option<u16> {
        let mut rows = self.rows.iter();
        let row = rows.find(|row| row.table == Table::Cluster && row.name == VERSION_ROW)?;
        std::str::from_utf8(row.value.as_ref()?).ok()?.parse().ok()
    }

    /// The lowest cluster version that supports the shared rows in this change.
    pub fn required_version(&self) -> u16 {
        let rows = self.rows.iter().filter(|row| row.table == Table::Settings);
        let names = rows.filter_map(|row| std::str::from_utf8(&row.name).ok());
        let versions = names.map(super::version_of_setting);
        let mark = self.partition_row(RESTORING_ROW);
        let versions = versions.chain(mark.map(|_| Feature::MarkedRestores.version()));
        let mut of_clients = super::clients::ROWS.iter();
        let of_clients = of_clients.find_map(|name| self.partition_row(name));
        let versions = versions.chain(of_clients.map(|_| Feature::ClusterWideClients.version()));
        versions.max().unwrap_or(super::version::FIRST)
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = vec![FORMAT_VERSION, self.only_if_uninitialized.into()];
        let put = |field: &[u8], out: &mut Vec<u8>| {
            out.extend_from_slice(&(field.len() as u32).to_le_bytes());
            out.extend_from_slice(field);
        };
        for row in &self.rows {
            bytes.push(row.table as u8);
            bytes.push(if row.value.is_some() {
                OP_PUT
            } else {
                OP_REMOVE
            });
            put(&row.name, &mut bytes);
            if let Some(value) = &row.value {
                put(value, &mut bytes);
            }
        }
        bytes
    }

    /// # Errors
    /// The format is unknown to this build, or the bytes are truncated.
    pub fn from_bytes(bytes: &[u8]) -> Result<CatalogChange, String> {
        let mut reader = ByteReader::new(bytes);
        let (Ok(FORMAT_VERSION), Ok(only_if_uninitialized @ 0..=1)) =
            (reader.byte(), reader.byte())
        else {
            return Err(format!(
                "the catalog has a layout that this build does not know: {}",
                version::ADVICE
            ));
        };
        let mut rows = Vec::new();
        while !reader.rest().is_empty() {
            let row = read_row(&mut reader);
            rows.push(row.map_err(|error| {
                format!("a row of the catalog: {}: {}", error.0, version::ADVICE)
            })?);
        }
        Ok(CatalogChange {
            only_if_uninitialized: only_if_uninitialized == 1,
            rows,
        })
    }
}

fn read_row(reader: &mut ByteReader<'_>) -> Result<Row, DeserializeError> {
    let table = match reader.byte()? {
        1 => Table::Cluster,
        2 => Table::Settings,
        3 => Table::Scripts,
        4 => Table::Libraries,
        5 => Table::Memory,
        6 => Table::Users,
        7 => Table::Partition,
        8 => Table::Moves,
        9 => Table::Locks,
        10 => Table::Decisions,
        11 => Table::Application,
        46 => Table::Source,
        _ => return Err(DeserializeError("unknown table")),
    };
    let is_put = match reader.byte()? {
        OP_REMOVE => false,
        OP_PUT => true,
        _ => return Err(DeserializeError("neither put nor removed")),
    };
    Ok(Row {
        table,
        name: reader.field()?.to_vec(),
        value: match is_put {
            true => Some(reader.field()?.to_vec()),
            false => None,
        },
    })
}
