//! A simulated temporary file: bytes in memory, with disk latency.

use std::cell::RefCell;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// A temporary file. Clones share it.
#[derive(Clone)]
pub struct ScratchFile(Rc<RefCell<Vec<u8>>>);

impl ScratchFile {
    /// # Errors
    /// Never fails; the signature matches the real implementation.
    pub fn create(_folder: &Path) -> io::Result<ScratchFile> {
        Ok(ScratchFile(Rc::default()))
    }

    /// # Errors
    /// If the disk is full.
    pub async fn write(&self, bytes: Vec<u8>, offset: u64) -> (io::Result<()>, Vec<u8>) {
        super::Sleep::new(Duration::from_micros(20 + super::below(500))).await;
        if let Err(full) = super::storage::Device::Checkpoints
            .wait_until_writable()
            .await
        {
            return (Err(full), bytes);
        }
        let mut file = self.0.borrow_mut();
        let end = offset as usize + bytes.len();
        let length = file.len().max(end);
        file.resize(length, 0);
        file[offset as usize..end].copy_from_slice(&bytes);
        drop(file);
        (Ok(()), bytes)
    }

    /// # Errors
    /// `UnexpectedEof` if the file is too short.
    pub async fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        super::Sleep::new(Duration::from_micros(20 + super::below(500))).await;
        let file = self.0.borrow();
        let bytes = file.get(offset as usize..offset as usize + length);
        bytes
            .map(<[u8]>::to_vec)
            .ok_or(io::ErrorKind::UnexpectedEof.into())
    }
}
