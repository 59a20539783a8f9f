//! Parses the output of `lua_dump` from the embedded Lua 5.1, extracting instructions and string constants.

/// A compiled function.
pub struct Prototype<'d> {
    pub upvalue_count: usize,
    pub register_count: usize,
    pub code: Vec<Instruction>,
    /// The function's constants, by index. `None` for a constant that is not a string.
    pub string_constants: Vec<Option<&'d [u8]>>,
    pub nested_functions: Vec<Prototype<'d>>,
}

/// A Lua VM instruction. Its operands are named as in Lua's `lopcodes.h`.
#[derive(Clone, Copy)]
pub struct Instruction(u32);

impl Instruction {
    pub fn opcode(self) -> u32 {
        self.0 & 0x3F
    }

    pub fn a(self) -> usize {
        (self.0 >> 6 & 0xFF) as usize
    }

    pub fn b(self) -> usize {
        (self.0 >> 23) as usize
    }

    pub fn c(self) -> usize {
        (self.0 >> 14 & 0x1FF) as usize
    }

    pub fn bx(self) -> usize {
        (self.0 >> 14) as usize
    }

    /// The index of a jump's target. `next` is the index of the instruction after the jump.
    pub fn jump_target(self, next: usize) -> Option<usize> {
        (next + self.bx()).checked_sub((1 << 17) - 1)
    }
}

const HEADER_BYTES: usize = 12;
const INT_BYTES: usize = 4;

/// Parses a dump and returns its main function.
pub fn parse(dump: &[u8]) -> Option<Prototype<'_>> {
    let mut reader = Reader(dump.get(HEADER_BYTES..)?);
    reader.read_function().filter(|_| reader.0.is_empty())
}

struct Reader<'d>(&'d [u8]);

impl<'d> Reader<'d> {
    fn read_bytes(&mut self, count: usize) -> Option<&'d [u8]> {
        self.0.split_off(..count)
    }

    fn read_array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.read_bytes(N)?.try_into().ok()
    }

    /// Reads a string, without its terminating NUL.
    fn read_string(&mut self) -> Option<&'d [u8]> {
        let length = usize::from_ne_bytes(self.read_array()?);
        Some(&self.read_bytes(length)?[..length.saturating_sub(1)])
    }

    fn read_list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let count = u32::from_ne_bytes(self.read_array()?);
        (0..count).map(|_| item(self)).collect()
    }

    fn read_function(&mut self) -> Option<Prototype<'d>> {
        // Skip the source's name, and the function's first and last line numbers.
        self.read_string()?;
        self.read_bytes(2 * INT_BYTES)?;
        let [upvalues, _parameters, _is_vararg, registers] = self.read_array()?;
        let code =
            self.read_list(|reader| Some(Instruction(u32::from_ne_bytes(reader.read_array()?))))?;
        let string_constants = self.read_list(Reader::read_constant)?;
        let nested_functions = self.read_list(Reader::read_function)?;
        // Skip the debug information: lines, local variables, names of upvalues.
        self.read_list(|reader| reader.read_bytes(INT_BYTES).map(drop))?;
        self.read_list(|reader| {
            reader
                .read_string()
                .and_then(|_| reader.read_bytes(2 * INT_BYTES))
                .map(drop)
        })?;
        self.read_list(|reader| reader.read_string().map(drop))?;
        Some(Prototype {
            upvalue_count: upvalues.into(),
            register_count: registers.into(),
            code,
            string_constants,
            nested_functions,
        })
    }

    fn read_constant(&mut self) -> Option<Option<&'d [u8]>> {
        let skipped = match self.read_array()? {
            [0] => 0,
            [1] => 1,
            [3] => size_of::<f64>(),
            [4] => return self.read_string().map(Some),
            _ => return None,
        };
        self.read_bytes(skipped).map(|_| None)
    }
}
