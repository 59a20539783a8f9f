//! A file, or what a server sends to a replica, read key by key.
//!
//! | byte | what follows |
//! |---|---|
//! | 241 | nothing: the next key is never evicted |
//! | 242 | a template of hashes: its number, its fields' names |
//! | 243 | of Redis what modules say of the next key, of Valkey slots that are on their way |
//! | 244 | three numbers about a slot |
//! | 245 | a library of functions |
//! | 247 | a module's own data |
//! | 248, 249 | how long the next key was idle, or how often it was used |
//! | 250 | a name and a text about the file |
//! | 251 | how many keys come, and how many of them expire |
//! | 252, 253 | when the next key expires: in ms (8 bytes), in seconds (4) |
//! | 254 | the number of a database, to which the keys behind it belong |
//! | 255 | from version 5 on a CRC-64 of all before, 0 for none: the end |
//! | a kind | a key as a string, its value (`kinds.rs`) |

use std::collections::HashMap;
use std::io::Read;

use crate::limits::{BULK_BYTES_MAX, RDB_PART_BYTES};

use super::custom::{MODULE_CHARACTERS, MODULE_ID};
use super::kinds::{self, Dialect, Fate, Kind, Shape};
use super::packed::listpack;
use super::reader::{Reader, put_length};
use super::source::{Copied, Damage, Source};
use super::strings::Strings;
use super::{REDIS_VERSION_MAX, VALKEY_VERSION_MAX, active_times};

/// The kind of a hash that is plain.
const HASH: u8 = 4;

/// Bytes that a template's names, and all that is known of them, may take together.
const TEMPLATE_BYTES_MAX: usize = BULK_BYTES_MAX;

/// A key with its value, or a part of that.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Entry<'f> {
    pub db: u64,
    pub key: &'f [u8],
    /// Unix time in ms; 0: never.
    pub expires_at_ms: u64,
    /// A payload's content: for [`read_value`](super::read_value).
    pub content: &'f [u8],
    /// It goes on what came of this key before: more elements of the same collection.
    pub continues: bool,
    /// More of it comes next.
    pub is_cut: bool,
}

/// What has no place here.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LeftOut<'f> {
    pub db: u64,
    pub key: &'f [u8],
    /// Of what kind it is.
    pub what: &'f str,
}

/// What comes next in a file.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Item<'f> {
    Entry(Entry<'f>),
    /// The code of a library of functions.
    Library(&'f [u8]),
    /// A name and a text about the file.
    About(&'f [u8], &'f [u8]),
    LeftOut(LeftOut<'f>),
    End,
}

/// A collection that comes in parts.
struct Open {
    kind: &'static Kind,
    /// Elements that have not come.
    left: u64,
    /// Bytes of what stands before them, which each part begins with.
    head: usize,
}

/// Reads a file. What comes is looked at once, and no value needs more room than [`RDB_PART_BYTES`], unless one
/// string does.
pub struct FileReader<R> {
    source: Source<R>,
    dialect: Dialect,
    version: u16,
    db: u64,
    expires_at_ms: u64,
    key: Copied,
    value: Copied,
    /// The string that was decoded last.
    name: Vec<u8>,
    text: Vec<u8>,
    what: String,
    open: Option<Open>,
    /// Those of the stream that comes next.
    active_times: Option<Vec<u8>>,
    /// Names of fields, by the template's number.
    templates: HashMap<u64, Vec<Vec<u8>>>,
    template_bytes: usize,
    is_through: bool,
    has_checksum: bool,
}

impl<R: Read> FileReader<R> {
    /// Begins to read.
    ///
    /// # Errors
    /// It is no such file, or of a version that this build does not know.
    pub fn new(read: R) -> Result<Self, Damage> {
        let mut source = Source::new(read);
        let magic: [u8; 9] = source.array()?;
        let (digits, known) = match &magic {
            [b'R', b'E', b'D', b'I', b'S', digits @ ..] => (&digits[..], REDIS_VERSION_MAX),
            [b'V', b'A', b'L', b'K', b'E', b'Y', digits @ ..] => (&digits[..], VALKEY_VERSION_MAX),
            _ => return Err(Damage::At(0, "not an RDB file".into())),
        };
        let number = std::str::from_utf8(digits).ok();
        let Some(version) = number.and_then(|digits| digits.parse().ok()) else {
            return Err(Damage::At(0, "invalid RDB version".into()));
        };
        let Some(dialect) = Dialect::of(version) else {
            let what =
                format!("unsupported RDB version {version}; versions up to {known} are supported");
            return Err(Damage::Unknown(source.position(), what));
        };
        Ok(FileReader {
            source,
            dialect,
            version,
            db: 0,
            expires_at_ms: 0,
            key: Copied::default(),
            value: Copied::default(),
            name: Vec::new(),
            text: Vec::new(),
            what: String::new(),
            open: None,
            active_times: None,
            templates: HashMap::new(),
            template_bytes: 0,
            is_through: false,
            has_checksum: false,
        })
    }

    pub fn version(&self) -> u16 {
        self.version
    }

    /// Whose numbers of kinds the contents have.
    pub fn dialect(&self) -> Dialect {
        self.dialect
    }

    /// Whether the file has ended, and with a checksum.
    pub fn has_checksum(&self) -> bool {
        self.has_checksum
    }

    /// How many bytes were read.
    pub fn position(&self) -> u64 {
        self.source.position()
    }

    /// What follows the file: bytes that were read already, and where more come from.
    pub fn into_rest(self) -> (Vec<u8>, R) {
        self.source.into_rest()
    }

    /// What comes next; behind the end, that again.
    ///
    /// # Errors
    /// Nothing behind it can be read.
    pub fn next_item(&mut self) -> Result<Item<'_>, Damage> {
        if self.is_through {
            return Ok(Item::End);
        }
        if self.open.is_some() {
            self.take_elements()?;
            return Ok(self.entry(true));
        }
        loop {
            let at = self.source.position();
            match self.source.byte()? {
                255 => {
                    self.finish()?;
                    return Ok(Item::End);
                }
                254 => self.db = self.number()?,
                253 => {
                    let seconds = u32::from_le_bytes(self.source.array()?);
                    self.expires_at_ms = u64::from(seconds).max(1) * 1000;
                }
                252 => {
                    let at_ms = i64::from_le_bytes(self.source.array()?);
                    // What has expired long ago is still to expire.
                    self.expires_at_ms = at_ms.max(1) as u64;
                }
                251 => self.skip(&[Shape::Length; 2])?,
                250 => {
                    self.name = self.string()?;
                    self.text = self.string()?;
                    if self.name != active_times::FIELD {
                        return Ok(Item::About(&self.name, &self.text));
                    }
                    self.active_times = Some(std::mem::take(&mut self.text));
                }
                249 => self.skip(&[Shape::Bytes(1)])?,
                248 => self.skip(&[Shape::Length])?,
                247 => {
                    let id = self.number()?;
                    self.skip(&[Shape::Length, Shape::Length, Shape::Module])?;
                    self.what = format!("auxiliary data of module {}", module_name(id));
                    return Ok(Item::LeftOut(LeftOut {
                        db: self.db,
                        key: b"",
                        what: &self.what,
                    }));
                }
                245 => {
                    self.text = self.string()?;
                    return Ok(Item::Library(&self.text));
                }
                244 => self.skip(&[Shape::Length; 3])?,
                243 if self.dialect == Dialect::Redis => {
                    self.skip(&[Shape::Times(&[Shape::Bytes(4), Shape::Module])])?;
                }
                243 => {
                    let slots = Shape::Times(&[Shape::Length, Shape::Length]);
                    self.skip(&[Shape::String, slots])?;
                }
                242 if self.dialect == Dialect::Redis => self.take_template()?,
                241 if self.dialect == Dialect::Redis => {}
                number => {
                    let Some(kind) = kinds::find(number, self.dialect) else {
                        let what = format!("unsupported value type {number}");
                        return Err(Damage::Unknown(at, what));
                    };
                    return self.take_key(kind);
                }
            }
        }
    }

    fn finish(&mut self) -> Result<(), Damage> {
        self.is_through = true;
        if self.version < 5 {
            return Ok(());
        }
        let found = self.source.checksum();
        let written = u64::from_le_bytes(self.source.array()?);
        self.has_checksum = written != 0;
        match written {
            0 => Ok(()),
            _ if written == found => Ok(()),
            _ => Err(self.source.damage("RDB checksum mismatch")),
        }
    }

    fn skip(&mut self, shapes: &[Shape]) -> Result<(), Damage> {
        self.source.shapes(shapes, &mut Copied::default())
    }

    fn number(&mut self) -> Result<u64, Damage> {
        self.source.length(&mut Copied::default())
    }

    /// A string as it was before it was written.
    fn string(&mut self) -> Result<Vec<u8>, Damage> {
        self.value.begin(BULK_BYTES_MAX);
        self.source.string(&mut self.value)?;
        let string = Reader::new(&self.value.bytes, BULK_BYTES_MAX).string();
        string.ok_or_else(|| self.source.damage("invalid string"))
    }

    fn take_template(&mut self) -> Result<(), Damage> {
        let number = self.number()?;
        let mut fields = Vec::new();
        for _ in 0..self.number()? {
            let field = self.string()?;
            self.template_bytes += field.len() + size_of::<Vec<u8>>();
            if self.template_bytes > TEMPLATE_BYTES_MAX {
                return Err(self.source.damage("hash templates are too large"));
            }
            fields.push(field);
        }
        self.templates.insert(number, fields);
        Ok(())
    }

    fn take_key(&mut self, kind: &'static Kind) -> Result<Item<'_>, Damage> {
        let key = self.string()?;
        self.key.begin(BULK_BYTES_MAX);
        self.key.bytes = key;
        let active_times = self.active_times.take();
        match kind.fate {
            Fate::Whole => {
                self.value.begin(BULK_BYTES_MAX);
                self.value.bytes.push(kind.number);
                self.source.shapes(kind.shapes, &mut self.value)?;
                if self.value.is_over {
                    self.what = format!("{} of more than 512 MB", kind.name);
                    return Ok(self.left_out());
                }
                // A tool that filters keys may have kept the field of another stream: then it is ignored.
                let merge =
                    |times: Vec<u8>| active_times::merge(&self.value.bytes, self.dialect, &times);
                if let Some(merged) = active_times.and_then(merge) {
                    self.value.bytes = merged;
                }
            }
            Fate::Parts => {
                self.value.begin(RDB_PART_BYTES + BULK_BYTES_MAX);
                self.value.bytes.push(kind.number);
                let (_, head) = kind.shapes.split_last().unwrap_or((&Shape::Length, &[]));
                self.source.shapes(head, &mut self.value)?;
                let head = self.value.bytes.len();
                let left = self.number()?;
                if left == 0 {
                    self.what = format!("{} without elements", kind.name);
                    return Ok(self.left_out());
                }
                self.open = Some(Open { kind, left, head });
                self.take_elements()?;
            }
            Fate::Templated => self.take_templated(kind)?,
            Fate::LeftOut => {
                let is_module = matches!(kind.shapes, [_, Shape::Module]);
                if is_module {
                    let id = self.number()?;
                    if id == MODULE_ID {
                        return self.take_own(kind);
                    }
                    self.what = format!("{} of {}", kind.name, module_name(id));
                    self.skip(&kind.shapes[1..])?;
                } else {
                    self.what = kind.name.to_string();
                    self.skip(kind.shapes)?;
                }
                return Ok(self.left_out());
            }
        }
        Ok(self.entry(false))
    }

    /// Takes an application's value, whose id was read.
    fn take_own(&mut self, kind: &'static Kind) -> Result<Item<'_>, Damage> {
        self.value.begin(BULK_BYTES_MAX);
        self.value.bytes.push(kind.number);
        put_length(MODULE_ID, &mut self.value.bytes);
        self.source.shapes(&kind.shapes[1..], &mut self.value)?;
        if self.value.is_over {
            self.what = "application's value of more than 512 MB".into();
            return Ok(self.left_out());
        }
        Ok(self.entry(false))
    }

    /// Takes the next part of the collection that is open.
    fn take_elements(&mut self) -> Result<(), Damage> {
        let Some(open) = &mut self.open else {
            return Ok(());
        };
        let Some(Shape::Times(element)) = open.kind.shapes.last() else {
            return Ok(());
        };
        self.value.bytes.truncate(open.head);
        // How many there are is known in the end.
        self.value.bytes.push(0x81);
        let count_at = self.value.bytes.len();
        self.value.bytes.extend_from_slice(&[0; 8]);
        let before = open.left;
        while open.left > 0 && self.value.bytes.len() < RDB_PART_BYTES {
            self.source.shapes(element, &mut self.value)?;
            if self.value.is_over {
                return Err(self.source.damage("an element of more than 512 MB"));
            }
            open.left -= 1;
        }
        let count = (before - open.left).to_be_bytes();
        self.value.bytes[count_at..count_at + 8].copy_from_slice(&count);
        if open.left == 0 {
            self.open = None;
        }
        Ok(())
    }

    /// Makes a plain hash of one whose fields are named in a template.
    fn take_templated(&mut self, kind: &'static Kind) -> Result<(), Damage> {
        self.value.begin(BULK_BYTES_MAX);
        let mut values = Strings::default();
        let number = if matches!(kind.shapes, [Shape::String]) {
            self.source.string(&mut self.value)?;
            let packed = Reader::new(&self.value.bytes, BULK_BYTES_MAX).string();
            let unpacked = packed.and_then(|packed| listpack(&packed, &mut values));
            let number = unpacked.and_then(|()| crate::resp::parse_int(values.iter().next()?));
            number.ok_or_else(|| self.source.damage("invalid hash"))? as u64
        } else {
            let number = self.number()?;
            values.push_number(number as i64);
            let mut bytes = 0;
            for _ in 0..self.templates.get(&number).map_or(0, Vec::len) {
                let value = self.string()?;
                bytes += value.len();
                if bytes > BULK_BYTES_MAX {
                    return Err(self.source.damage("a hash of more than 512 MB"));
                }
                values.push(&value);
            }
            number
        };
        let fields = self.templates.get(&number);
        let Some(fields) = fields.filter(|fields| fields.len() + 1 == values.len()) else {
            return Err(self.source.damage("a hash whose template is missing"));
        };
        self.value.begin(BULK_BYTES_MAX);
        let content = &mut self.value.bytes;
        content.push(HASH);
        put_length(fields.len() as u64, content);
        for (field, value) in fields.iter().zip(values.iter().skip(1)) {
            for text in [field, value] {
                put_length(text.len() as u64, content);
                content.extend_from_slice(text);
            }
        }
        Ok(())
    }

    fn entry(&mut self, continues: bool) -> Item<'_> {
        let expires_at_ms = self.expires_at_ms;
        if self.open.is_none() {
            self.expires_at_ms = 0;
        }
        Item::Entry(Entry {
            db: self.db,
            key: &self.key.bytes,
            expires_at_ms,
            content: &self.value.bytes,
            continues,
            is_cut: self.open.is_some(),
        })
    }

    fn left_out(&mut self) -> Item<'_> {
        self.expires_at_ms = 0;
        Item::LeftOut(LeftOut {
            db: self.db,
            key: &self.key.bytes,
            what: &self.what,
        })
    }
}

/// A module's name: nine characters above ten bits of its version.
fn module_name(id: u64) -> String {
    let characters = (0..9).rev().map(|place| id >> (10 + 6 * place) & 63);
    let name = characters.map(|character| MODULE_CHARACTERS[character as usize] as char);
    name.collect()
}
