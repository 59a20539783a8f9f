//! Command arguments of mixed types.

/// A value that can be an argument of a command: text, bytes or a number. See [`args!`](crate::args).
pub trait ToArg {
    /// The argument as the server receives it. Numbers are in decimal.
    fn to_arg(&self) -> Vec<u8>;
}

impl<T: ToArg + ?Sized> ToArg for &T {
    fn to_arg(&self) -> Vec<u8> {
        T::to_arg(self)
    }
}

impl<const N: usize> ToArg for [u8; N] {
    fn to_arg(&self) -> Vec<u8> {
        self.to_vec()
    }
}

macro_rules! implement_to_arg {
    (|$value:ident| $convert:expr, $($type:ty),+) => {
        $(impl ToArg for $type {
            fn to_arg(&self) -> Vec<u8> {
                let $value = self;
                $convert
            }
        })+
    };
}

implement_to_arg!(|text| text.as_bytes().to_vec(), str, String);
implement_to_arg!(|bytes| bytes.to_vec(), [u8], Vec<u8>);
implement_to_arg!(
    |number| number.to_string().into_bytes(),
    i8,
    i16,
    i32,
    i64,
    i128,
    isize,
    f32,
    f64
);
implement_to_arg!(
    |number| number.to_string().into_bytes(),
    u8,
    u16,
    u32,
    u64,
    u128,
    usize
);

/// Builds a command from arguments of different types, each of which implements [`ToArg`].
///
/// ```
/// let key = String::from("scores");
/// let command = quorate::args!["ZADD", key, 1.5, b"ada"];
/// assert_eq!(command, [&b"ZADD"[..], b"scores", b"1.5", b"ada"]);
/// ```
#[macro_export]
macro_rules! args {
    ($($argument:expr),+ $(,)?) => {
        ::std::vec![$($crate::ToArg::to_arg(&$argument)),+]
    };
}
