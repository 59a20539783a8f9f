//! A byte string in 24 bytes: an integer, up to 22 inline bytes, or a heap pointer.

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;

use crate::base::limits::SHARED_BYTES_MIN;
use crate::rt::memory::good_size;

use super::StringRef;

const INLINE_MAX: usize = 22;

/// A byte string of 0 to 512 MB. Used for values and for keys.
#[derive(Clone)]
pub struct Text(Form);

#[derive(Clone)]
enum Form {
    Int(i64),
    Inline {
        len: u8,
        bytes: [u8; INLINE_MAX],
    },
    Boxed(Box<[u8]>),
    /// A long string, shared with replies in flight.
    Shared(Box<Bytes>),
    /// A string that was changed in place, with spare capacity for further changes.
    #[allow(clippy::box_collection)]
    Growing(Box<Vec<u8>>),
}

impl Text {
    /// A string value. Canonical integers are stored as integers (Redis' `int` encoding).
    #[inline]
    pub fn value(bytes: &[u8]) -> Text {
        StringRef::of(bytes).to_text()
    }

    /// A byte string that is always stored as bytes, so that [`Text::as_bytes`] borrows.
    #[inline]
    pub fn key(bytes: &[u8]) -> Text {
        if bytes.len() <= INLINE_MAX {
            let mut inline = [0; INLINE_MAX];
            inline[..bytes.len()].copy_from_slice(bytes);
            Text(Form::Inline {
                len: bytes.len() as u8,
                bytes: inline,
            })
        } else if bytes.len() >= SHARED_BYTES_MIN {
            Text(Form::Shared(Box::new(Bytes::copy_from_slice(bytes))))
        } else {
            Text(Form::Boxed(bytes.into()))
        }
    }

    /// A number.
    pub fn int(number: i64) -> Text {
        Text(Form::Int(number))
    }

    /// Replaces the content, reusing the allocation if the length is unchanged. Returns the change in heap bytes.
    #[inline]
    pub fn assign(&mut self, bytes: &[u8]) -> isize {
        if let Form::Boxed(old) = &mut self.0
            && old.len() == bytes.len()
        {
            old.copy_from_slice(bytes);
            return 0;
        }
        let before = self.heap_bytes();
        if let Form::Shared(old) = &mut self.0
            && old.len() == bytes.len()
            && let Ok(mut unique) = std::mem::take(&mut **old).try_into_mut()
        {
            unique.copy_from_slice(bytes);
            **old = unique.freeze();
            return 0;
        }
        *self = Text::value(bytes);
        self.heap_bytes() as isize - before as isize
    }

    /// The stored bytes, or `None` for an integer.
    #[inline]
    pub fn bytes(&self) -> Option<&[u8]> {
        match &self.0 {
            Form::Int(_) => None,
            Form::Inline { len, bytes } => Some(&bytes[..*len as usize]),
            Form::Boxed(bytes) => Some(bytes),
            Form::Shared(bytes) => Some(bytes),
            Form::Growing(bytes) => Some(bytes),
        }
    }

    /// The bytes of a long string that was not changed in place.
    #[inline]
    pub fn shared(&self) -> Option<&Bytes> {
        match &self.0 {
            Form::Shared(bytes) => Some(bytes),
            _ => None,
        }
    }

    /// Borrows the content.
    #[inline]
    pub fn view(&self) -> StringRef<'_> {
        match &self.0 {
            Form::Int(number) => StringRef::Int(*number),
            Form::Inline { len, bytes } => StringRef::Bytes(&bytes[..*len as usize]),
            Form::Boxed(bytes) => StringRef::Bytes(bytes),
            Form::Shared(bytes) => StringRef::Bytes(bytes),
            Form::Growing(bytes) => StringRef::Grown(bytes),
        }
    }

    /// The bytes. Allocates for an integer.
    #[inline]
    pub fn as_bytes(&self) -> Cow<'_, [u8]> {
        self.view().as_bytes()
    }

    /// Length in bytes. O(1), or O(digits).
    pub fn len(&self) -> usize {
        self.view().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The content for changing in place. From then on the text keeps capacity to spare.
    pub fn make_mut(&mut self) -> &mut Vec<u8> {
        if !matches!(self.0, Form::Growing(_)) {
            self.0 = Form::Growing(Box::new(self.as_bytes().into_owned()));
        }
        match &mut self.0 {
            Form::Growing(bytes) => bytes,
            _ => unreachable!("made growing above"),
        }
    }

    /// The bytes of a boxed or shared string.
    #[inline]
    pub fn heap(&self) -> Option<&[u8]> {
        match &self.0 {
            Form::Boxed(bytes) => Some(bytes),
            Form::Shared(bytes) => Some(bytes),
            _ => None,
        }
    }

    /// Bytes on the heap.
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        match &self.0 {
            Form::Int(_) | Form::Inline { .. } => 0,
            Form::Boxed(bytes) => good_size(bytes.len()),
            Form::Shared(bytes) => good_size(bytes.len()),
            Form::Growing(bytes) => good_size(bytes.capacity()) + good_size(size_of::<Vec<u8>>()),
        }
    }
}

impl PartialEq for Text {
    fn eq(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (Form::Int(a), Form::Int(b)) => a == b,
            _ => self.as_bytes() == other.as_bytes(),
        }
    }
}

impl Eq for Text {}

impl PartialEq<[u8]> for Text {
    #[inline]
    fn eq(&self, other: &[u8]) -> bool {
        match self.bytes() {
            Some(bytes) => bytes == other,
            None => *self.as_bytes() == *other,
        }
    }
}

impl fmt::Debug for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.as_bytes().escape_ascii())
    }
}

const _: () = assert!(size_of::<Text>() == 24);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_does_not_change_bytes_shared_with_a_reply() {
        let [a, b, c] = [b'a', b'b', b'c'].map(|byte| vec![byte; SHARED_BYTES_MIN]);
        let mut text = Text::value(&a);
        let sent = text.shared().unwrap().clone();
        assert_eq!(text.assign(&b), 0);
        assert!(sent == a && text == b[..]);
        let address = text.bytes().unwrap().as_ptr();
        assert_eq!(text.assign(&c), 0);
        assert_eq!(
            text.bytes().unwrap().as_ptr(),
            address,
            "an unshared buffer is reused"
        );
        let sent = text.shared().unwrap().clone();
        text.make_mut()[0] = b'!';
        assert!(sent == c && text != c[..]);
    }

    #[test]
    fn every_form_has_the_same_bytes() {
        for bytes in [
            &b""[..],
            b"12",
            b"-7",
            b"012",
            b"abc",
            &[b'x'; 22],
            &[b'y'; 23],
            &[b'z'; 50],
        ] {
            let mut text = Text::value(bytes);
            assert_eq!(&*text.as_bytes(), bytes);
            assert_eq!(text.len(), bytes.len());
            assert_eq!(text, Text::key(bytes));
            text.make_mut().push(b'!');
            assert_eq!(text.len(), bytes.len() + 1);
        }
        assert_eq!(Text::value(b"12").view().encoding(), "int");
        assert_eq!(Text::value(b"012").view().encoding(), "embstr");
        assert_eq!(Text::value(&[0; 45]).view().encoding(), "raw");
        let mut text = Text::value(&[b'a'; 40]);
        text.assign(&[b'b'; 40]);
        assert_eq!(&*text.as_bytes(), &[b'b'; 40]);
        text.assign(b"7");
        assert_eq!(text.view().as_int(), Some(7));
    }
}
