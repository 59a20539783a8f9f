//! A minimal sequential reference model of a server with a single connection. It computes the expected reply to each
//! request.

use std::collections::HashMap;

use crate::kit::{Value, bulk, error, integer, ok};

#[derive(Clone)]
enum StoredValue {
    Text(String),
    List(Vec<String>),
}

type DbKey = (usize, String);

/// The state of both the server and the connection.
#[derive(Default)]
pub struct Model {
    keys: HashMap<DbKey, StoredValue>,
    /// A change counter for each key, which `WATCH` compares.
    versions: HashMap<DbKey, u64>,
    db: usize,
    queued: Option<Vec<Vec<String>>>,
    watched: Vec<(DbKey, u64)>,
}

fn wrong_type() -> Value {
    error("WRONGTYPE Operation against a key holding the wrong kind of value")
}

impl Model {
    pub fn is_in_multi(&self) -> bool {
        self.queued.is_some()
    }

    pub fn is_watching(&self) -> bool {
        !self.watched.is_empty()
    }

    /// Runs a request, which must be syntactically valid.
    pub fn run(&mut self, words: &[String]) -> Value {
        let name = words[0].as_str();
        match name {
            "EXEC" => return self.exec(),
            "DISCARD" => {
                self.queued = None;
                self.watched.clear();
                return ok();
            }
            _ => {}
        }
        if let Some(queued) = &mut self.queued {
            queued.push(words.to_vec());
            return Value::Simple("QUEUED".into());
        }
        self.execute(words)
    }

    fn exec(&mut self) -> Value {
        let queued = self.queued.take().expect("EXEC after MULTI");
        let watched = std::mem::take(&mut self.watched);
        if watched
            .iter()
            .any(|(db_key, watched_version)| self.version(db_key) != *watched_version)
        {
            return Value::Nil;
        }
        Value::Array(queued.iter().map(|words| self.execute(words)).collect())
    }

    fn db_key(&self, key: &str) -> DbKey {
        (self.db, key.to_string())
    }

    fn version(&self, db_key: &DbKey) -> u64 {
        self.versions.get(db_key).copied().unwrap_or(0)
    }

    fn bump_version(&mut self, db_key: &DbKey) {
        *self.versions.entry(db_key.clone()).or_default() += 1;
    }

    fn set(&mut self, key: &str, value: StoredValue) {
        let db_key = self.db_key(key);
        self.bump_version(&db_key);
        self.keys.insert(db_key, value);
    }

    fn remove(&mut self, key: &str) -> Option<StoredValue> {
        let db_key = self.db_key(key);
        let value = self.keys.remove(&db_key)?;
        self.bump_version(&db_key);
        Some(value)
    }

    fn get(&self, key: &str) -> Option<&StoredValue> {
        self.keys.get(&self.db_key(key))
    }

    fn get_string(&self, key: &str) -> Result<Option<String>, Value> {
        match self.get(key) {
            None => Ok(None),
            Some(StoredValue::Text(text)) => Ok(Some(text.clone())),
            Some(StoredValue::List(_)) => Err(wrong_type()),
        }
    }

    fn get_list(&self, key: &str) -> Result<Vec<String>, Value> {
        match self.get(key) {
            None => Ok(Vec::new()),
            Some(StoredValue::List(list)) => Ok(list.clone()),
            Some(StoredValue::Text(_)) => Err(wrong_type()),
        }
    }

    fn execute(&mut self, words: &[String]) -> Value {
        let arg = |n: usize| words[n].as_str();
        self.run_connection_command(words)
            .or_else(|| self.run_list_command(arg, words))
            .or_else(|| self.run_key_command(arg, words))
            .unwrap_or_else(|| self.run_string_command(words).unwrap_or_else(|error| error))
    }

    fn run_connection_command(&mut self, words: &[String]) -> Option<Value> {
        Some(match words[0].as_str() {
            "PING" => Value::Simple("PONG".into()),
            "ECHO" => bulk(&words[1]),
            "SELECT" => {
                self.db = words[1].parse().unwrap();
                ok()
            }
            "MULTI" => {
                self.queued = Some(Vec::new());
                ok()
            }
            "WATCH" => {
                for key in &words[1..] {
                    let db_key = self.db_key(key);
                    let watched_version = self.version(&db_key);
                    self.watched.push((db_key, watched_version));
                }
                ok()
            }
            "UNWATCH" => {
                self.watched.clear();
                ok()
            }
            _ => return None,
        })
    }

    fn run_string_command(&mut self, words: &[String]) -> Result<Value, Value> {
        let key = words.get(1).map_or("", String::as_str);
        Ok(match words[0].as_str() {
            "GET" => self.get_string(key)?.map_or(Value::Nil, bulk),
            "SET" => {
                self.set(key, StoredValue::Text(words[2].clone()));
                ok()
            }
            "STRLEN" => integer(self.get_string(key)?.map_or(0, |text| text.len()) as i64),
            "APPEND" => {
                let text = self.get_string(key)?.unwrap_or_default() + &words[2];
                let length = text.len();
                self.set(key, StoredValue::Text(text));
                integer(length as i64)
            }
            "INCR" => {
                let text = self.get_string(key)?.unwrap_or("0".into());
                // Redis accepts only canonical integers, so not `092`.
                let number = text
                    .parse()
                    .ok()
                    .filter(|one: &i64| one.to_string() == text);
                let number = number.ok_or(error("ERR value is not an integer or out of range"))?;
                let next = number
                    .checked_add(1)
                    .ok_or(error("ERR increment or decrement would overflow"))?;
                self.set(key, StoredValue::Text(next.to_string()));
                integer(next)
            }
            "MGET" => Value::Array(
                words[1..]
                    .iter()
                    .map(|key| self.get_string(key).ok().flatten().map_or(Value::Nil, bulk))
                    .collect(),
            ),
            "MSET" => {
                for pair in words[1..].chunks(2) {
                    self.set(&pair[0], StoredValue::Text(pair[1].clone()));
                }
                ok()
            }
            "MSETNX" => {
                let free = words[1..]
                    .chunks(2)
                    .all(|pair| self.get(&pair[0]).is_none());
                if free {
                    for pair in words[1..].chunks(2) {
                        self.set(&pair[0], StoredValue::Text(pair[1].clone()));
                    }
                }
                integer(free as i64)
            }
            other => panic!("the model does not know {other}"),
        })
    }

    fn run_list_command<'w>(
        &mut self,
        arg: impl Fn(usize) -> &'w str,
        words: &[String],
    ) -> Option<Value> {
        let mut run = || -> Result<Option<Value>, Value> {
            Ok(Some(match arg(0) {
                "RPUSH" => {
                    let mut list = self.get_list(arg(1))?;
                    list.extend_from_slice(&words[2..]);
                    let length = list.len();
                    self.set(arg(1), StoredValue::List(list));
                    integer(length as i64)
                }
                "LPOP" => {
                    let mut list = self.get_list(arg(1))?;
                    if list.is_empty() {
                        return Ok(Some(Value::Nil));
                    }
                    let first = list.remove(0);
                    if list.is_empty() {
                        self.remove(arg(1));
                    } else {
                        self.set(arg(1), StoredValue::List(list));
                    }
                    bulk(first)
                }
                "LLEN" => integer(self.get_list(arg(1))?.len() as i64),
                "LRANGE" => Value::Array(self.get_list(arg(1))?.into_iter().map(bulk).collect()),
                _ => return Ok(None),
            }))
        };
        run().unwrap_or_else(Some)
    }

    fn run_key_command<'w>(
        &mut self,
        arg: impl Fn(usize) -> &'w str,
        words: &[String],
    ) -> Option<Value> {
        let keys = &words[1..];
        Some(match arg(0) {
            "DEL" => integer(keys.iter().filter(|key| self.remove(key).is_some()).count() as i64),
            "EXISTS" => integer(keys.iter().filter(|key| self.get(key).is_some()).count() as i64),
            "TYPE" => Value::Simple(
                match self.get(arg(1)) {
                    None => "none",
                    Some(StoredValue::Text(_)) => "string",
                    Some(StoredValue::List(_)) => "list",
                }
                .into(),
            ),
            "RENAME" => match self.remove(arg(1)) {
                None => error("ERR no such key"),
                Some(value) => {
                    self.set(arg(2), value);
                    ok()
                }
            },
            "COPY" => match self.get(arg(1)).cloned() {
                Some(value) => {
                    self.set(arg(2), value);
                    integer(1)
                }
                None => integer(0),
            },
            "DBSIZE" => {
                let db = self.db;
                integer(self.keys.keys().filter(|db_key| db_key.0 == db).count() as i64)
            }
            "FLUSHDB" => {
                let db = self.db;
                let flushed: Vec<DbKey> = self
                    .keys
                    .keys()
                    .filter(|db_key| db_key.0 == db)
                    .cloned()
                    .collect();
                for db_key in flushed {
                    self.keys.remove(&db_key);
                    self.bump_version(&db_key);
                }
                ok()
            }
            _ => return None,
        })
    }
}
