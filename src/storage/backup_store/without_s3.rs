//! A build without the feature `s3`: no bucket can be opened, so the types for one have no values.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::Listing;
use super::file::LocalFile;

pub enum Bucket {}

impl Bucket {
    pub fn open(_: &str) -> Result<Arc<Bucket>, String> {
        Err("s3:// needs the cargo feature `s3`, which this build of quorate lacks".into())
    }

    pub fn path(&self, _: &str, _: &str) -> String {
        match *self {}
    }

    pub fn list(&self, _: &str) -> Result<Listing, String> {
        match *self {}
    }

    pub fn remove(&self, _: &str, _: &str) -> Result<(), String> {
        match *self {}
    }

    pub fn lacks(&self, _: &str, _: &str) -> bool {
        match *self {}
    }

    pub fn start_download(self: Arc<Self>, _: &str, _: &str) -> io::Result<io::Empty> {
        match *self {}
    }

    pub fn put(&self, _: &str, _: &str, _: Bytes) -> Result<(), String> {
        match *self {}
    }

    pub fn abort_idle_uploads(&self, _: &str, _: &dyn Fn(&str) -> Option<Duration>) {
        match *self {}
    }
}

pub enum Upload {}

impl Upload {
    #[expect(clippy::new_ret_no_self, reason = "the caller needs a writer")]
    pub fn new(bucket: Arc<Bucket>, _: &str, _: &str) -> LocalFile {
        match *bucket {}
    }
}

pub fn abort_open_uploads() {}
