//! Bindings for the parts of Lua's C API that we use.
//!
//! A Lua error `longjmp`s to the enclosing protected call, without running destructors. So code called from Lua must
//! keep its allocations in Lua's heap or in [`super::run::ScriptRun`], and must own nothing that needs dropping when it
//! calls a function of this file. Outside a protected call, only functions that do not allocate may be used.

use std::ffi::{CStr, c_char, c_int, c_void};

/// `lua_State`.
#[repr(C)]
pub struct State {
    _private: [u8; 0],
}

/// A `lua_State` pointer: a handle to one coroutine's stack and its VM. Positive stack indices count from 1 at the
/// bottom, negative ones from -1 at the top.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(transparent)]
pub struct Lua(pub *mut State);

/// `lua_CFunction`. Returns the number of results on top of the stack.
pub type Function = extern "C-unwind" fn(Lua) -> c_int;

pub type AllocatorFn = unsafe extern "C" fn(*mut c_void, *mut c_void, usize, usize) -> *mut c_void;
type Reader = unsafe extern "C" fn(*mut State, *mut c_void, *mut usize) -> *const c_char;
type Writer = unsafe extern "C" fn(*mut State, *const u8, usize, *mut c_void) -> c_int;

/// The pseudo-index of the globals table.
pub const GLOBALS: c_int = -10002;

/// The pseudo-index of a closure's upvalue, counted from 1.
pub const fn upvalue_index(number: c_int) -> c_int {
    GLOBALS - number
}

pub const MULTRET: c_int = -1;
const HOOK_MASK_COUNT: c_int = 1 << 3;
const GC_COLLECT: c_int = 2;
const GC_COUNT_KILOBYTES: c_int = 3;
const GC_COUNT_REMAINDER_BYTES: c_int = 4;

/// The type of a Lua value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LuaType {
    NoValue,
    Nil,
    Boolean,
    LightUserdata,
    Number,
    String,
    Table,
    Function,
    Userdata,
    Thread,
}

impl LuaType {
    /// The name that Lua's `type` returns.
    pub fn name(self) -> &'static str {
        match self {
            LuaType::NoValue => "no value",
            LuaType::Nil => "nil",
            LuaType::Boolean => "boolean",
            LuaType::LightUserdata | LuaType::Userdata => "userdata",
            LuaType::Number => "number",
            LuaType::String => "string",
            LuaType::Table => "table",
            LuaType::Function => "function",
            LuaType::Thread => "thread",
        }
    }
}

/// `lua_Debug`.
#[repr(C)]
pub struct DebugInfo {
    event: c_int,
    name: *const c_char,
    name_kind: *const c_char,
    what: *const c_char,
    source: *const c_char,
    pub line: c_int,
    upvalues: c_int,
    line_defined: c_int,
    last_line_defined: c_int,
    short_source: [c_char; 60],
    call_info_index: c_int,
}

macro_rules! api {
    ($($(#[$note:meta])* $name:ident = $symbol:ident($($arg:ident: $kind:ty),*) $(-> $result:ty)?;)*) => {
        unsafe extern "C-unwind" {
            $(fn $symbol(lua: *mut State $(, $arg: $kind)*) $(-> $result)?;)*
        }
        impl Lua {
            $($(#[$note])* #[inline] pub fn $name(self $(, $arg: $kind)*) $(-> $result)? {
                // SAFETY: a `Lua` comes from `new` or from Lua itself, and its memory stays mapped for the life of the
                // process. Callers must pass valid indices.
                unsafe { $symbol(self.0 $(, $arg)*) }
            })*
        }
    };
}

api! {
    top = lua_gettop() -> c_int;
    set_top = lua_settop(index: c_int);
    push_value = lua_pushvalue(index: c_int);
    remove = lua_remove(index: c_int);
    insert = lua_insert(index: c_int);
    replace = lua_replace(index: c_int);
    check_stack = lua_checkstack(more: c_int) -> c_int;
    type_tag = lua_type(index: c_int) -> c_int;
    is_number = lua_isnumber(index: c_int) -> c_int;
    to_number = lua_tonumber(index: c_int) -> f64;
    to_boolean = lua_toboolean(index: c_int) -> c_int;
    to_pointer = lua_topointer(index: c_int) -> *const c_void;
    push_nil = lua_pushnil();
    push_number = lua_pushnumber(number: f64);
    push_light_userdata = lua_pushlightuserdata(pointer: *mut c_void);
    get_table = lua_gettable(table: c_int);
    raw_get = lua_rawget(table: c_int);
    raw_get_index = lua_rawgeti(table: c_int, key: c_int);
    set_table = lua_settable(table: c_int);
    raw_set = lua_rawset(table: c_int);
    raw_set_index = lua_rawseti(table: c_int, key: c_int);
    new_table = lua_createtable(items: c_int, fields: c_int);
    get_metatable = lua_getmetatable(index: c_int) -> c_int;
    set_metatable = lua_setmetatable(index: c_int) -> c_int;
    call = lua_call(args: c_int, results: c_int);
    pcall = lua_pcall(args: c_int, results: c_int, handler: c_int) -> c_int;
    length = lua_objlen(index: c_int) -> usize;
    next = lua_next(table: c_int) -> c_int;
    concat = lua_concat(count: c_int);
    new_userdata = lua_newuserdata(bytes: usize) -> *mut u8;
    check_number = luaL_checknumber(index: c_int) -> f64;
    check_integer = luaL_checkinteger(index: c_int) -> isize;
    optional_integer = luaL_optinteger(index: c_int, default: isize) -> isize;
    /// Pushes the source location (`chunk:line:`) of the function `level` frames up the call stack.
    push_where = luaL_where(level: c_int);
}

unsafe extern "C-unwind" {
    fn lua_newstate(allocate: AllocatorFn, data: *mut c_void) -> *mut State;
    fn lua_pushlstring(lua: *mut State, bytes: *const u8, length: usize);
    fn lua_pushcclosure(lua: *mut State, function: Function, values: c_int);
    fn lua_pushboolean(lua: *mut State, value: c_int);
    fn lua_tolstring(lua: *mut State, index: c_int, length: *mut usize) -> *const u8;
    fn lua_getfield(lua: *mut State, table: c_int, name: *const c_char);
    fn lua_setfield(lua: *mut State, table: c_int, name: *const c_char);
    fn lua_error(lua: *mut State) -> !;
    fn lua_gc(lua: *mut State, what: c_int, data: c_int) -> c_int;
    fn lua_cpcall(
        lua: *mut State,
        function: extern "C-unwind" fn(Lua) -> c_int,
        data: *mut c_void,
    ) -> c_int;
    fn lua_atpanic(lua: *mut State, function: extern "C-unwind" fn(Lua) -> c_int) -> Function;
    fn lua_load(lua: *mut State, read: Reader, data: *mut c_void, name: *const c_char) -> c_int;
    fn lua_dump(lua: *mut State, write: Writer, data: *mut c_void) -> c_int;
    fn lua_sethook(
        lua: *mut State,
        hook: extern "C-unwind" fn(Lua, *mut DebugInfo),
        mask: c_int,
        count: c_int,
    ) -> c_int;
    fn lua_getstack(lua: *mut State, level: c_int, place: *mut DebugInfo) -> c_int;
    fn lua_getinfo(lua: *mut State, what: *const c_char, place: *mut DebugInfo) -> c_int;
    fn luaL_argerror(lua: *mut State, index: c_int, text: *const c_char) -> !;
    fn luaL_typerror(lua: *mut State, index: c_int, name: *const c_char) -> !;
    fn luaL_checktype(lua: *mut State, index: c_int, kind: c_int);
    fn luaL_checklstring(lua: *mut State, index: c_int, length: *mut usize) -> *const u8;

    pub safe fn luaopen_base(lua: Lua) -> c_int;
    pub safe fn luaopen_math(lua: Lua) -> c_int;
    pub safe fn luaopen_string(lua: Lua) -> c_int;
    pub safe fn luaopen_table(lua: Lua) -> c_int;
}

impl Lua {
    /// Creates an empty Lua state. `None` if out of memory.
    ///
    /// # Safety
    /// `allocate` is a valid allocator when given `data`, and its memory stays mapped.
    pub unsafe fn new(allocate: AllocatorFn, data: *mut c_void) -> Option<Lua> {
        // SAFETY: guaranteed by the caller.
        unsafe {
            let state = lua_newstate(allocate, data);
            if state.is_null() {
                return None;
            }
            lua_atpanic(state, on_unprotected_error);
            Some(Lua(state))
        }
    }

    /// Runs `work` in a protected call with its own stack frame. Returns false if it raised an error.
    pub fn run_protected(self, mut work: impl FnMut(Lua)) -> bool {
        extern "C-unwind" fn call<W: FnMut(Lua)>(lua: Lua) -> c_int {
            // SAFETY: `run_protected` passes a closure of this type, which outlives the call.
            unsafe { (*lua.to_pointer(1).cast_mut().cast::<W>())(lua) };
            0
        }
        fn trampoline_for<W: FnMut(Lua)>(_: &W) -> Function {
            call::<W>
        }
        // SAFETY: `self.0` is a live Lua state, and `work` outlives the call.
        let status = unsafe { lua_cpcall(self.0, trampoline_for(&work), (&raw mut work).cast()) };
        if status != 0 {
            self.pop(1);
        }
        status == 0
    }

    pub fn type_of(self, index: c_int) -> LuaType {
        match self.type_tag(index) {
            0 => LuaType::Nil,
            1 => LuaType::Boolean,
            2 => LuaType::LightUserdata,
            3 => LuaType::Number,
            4 => LuaType::String,
            5 => LuaType::Table,
            6 => LuaType::Function,
            7 => LuaType::Userdata,
            8 => LuaType::Thread,
            _ => LuaType::NoValue,
        }
    }

    pub fn pop(self, count: c_int) {
        self.set_top(-count - 1);
    }

    pub fn is_true(self, index: c_int) -> bool {
        self.to_boolean(index) != 0
    }

    pub fn push_boolean(self, value: bool) {
        // SAFETY: `self.0` is a live Lua state.
        unsafe { lua_pushboolean(self.0, value.into()) }
    }

    pub fn push_bytes(self, bytes: &[u8]) {
        // SAFETY: `self.0` is a live Lua state, and Lua copies the bytes.
        unsafe { lua_pushlstring(self.0, bytes.as_ptr(), bytes.len()) }
    }

    /// Pushes a closure, popping `values` upvalues from the stack.
    pub fn push_function(self, function: Function, values: c_int) {
        // SAFETY: `self.0` is a live Lua state.
        unsafe { lua_pushcclosure(self.0, function, values) }
    }

    /// The bytes of a string; a number is converted in place. They are valid while the value is on the stack.
    pub fn bytes<'s>(self, index: c_int) -> Option<&'s [u8]> {
        let mut length = 0;
        // SAFETY: `self.0` is a live Lua state. A string's bytes never move, and stay valid while it is on the stack.
        unsafe {
            let start = lua_tolstring(self.0, index, &mut length);
            (!start.is_null()).then(|| std::slice::from_raw_parts(start, length))
        }
    }

    /// Like [`Lua::bytes`], but raises an error unless the argument is a string or a number.
    pub fn check_bytes<'s>(self, index: c_int) -> &'s [u8] {
        let mut length = 0;
        // SAFETY: as in `bytes`.
        unsafe {
            let start = luaL_checklstring(self.0, index, &mut length);
            std::slice::from_raw_parts(start, length)
        }
    }

    /// The string at `index`, up to its first NUL. It is valid while the value is on the stack.
    pub fn c_string<'s>(self, index: c_int) -> &'s CStr {
        let mut length = 0;
        // SAFETY: as in `bytes`; Lua strings are NUL-terminated.
        unsafe {
            match lua_tolstring(self.0, index, &mut length) {
                start if start.is_null() => c"",
                start => CStr::from_ptr(start.cast()),
            }
        }
    }

    /// Raises an error unless the argument is a table.
    pub fn check_table(self, index: c_int) {
        // SAFETY: `self.0` is a live Lua state, and the caller passes a valid index.
        unsafe { luaL_checktype(self.0, index, 5) }
    }

    pub fn get_field(self, table: c_int, name: &CStr) {
        // SAFETY: `self.0` is a live Lua state, and the caller passes a valid index.
        unsafe { lua_getfield(self.0, table, name.as_ptr()) }
    }

    pub fn set_field(self, table: c_int, name: &CStr) {
        // SAFETY: `self.0` is a live Lua state, and the caller passes a valid index.
        unsafe { lua_setfield(self.0, table, name.as_ptr()) }
    }

    /// Raises the value on top of the stack as a Lua error.
    pub fn raise(self) -> ! {
        // SAFETY: `self.0` is a live Lua state.
        unsafe { lua_error(self.0) }
    }

    /// Raises a Lua error with this message, prefixed with the current source location.
    pub fn fail(self, text: &str) -> ! {
        self.push_where(1);
        self.push_bytes(text.as_bytes());
        self.concat(2);
        self.raise()
    }

    /// Like [`Lua::fail`], for an owned message, which is dropped before raising.
    pub fn fail_owned(self, text: String) -> ! {
        self.push_where(1);
        self.push_bytes(text.as_bytes());
        drop(text);
        self.concat(2);
        self.raise()
    }

    /// Raises `bad argument #1 to 'name' (text)`.
    pub fn fail_argument(self, index: c_int, text: &CStr) -> ! {
        // SAFETY: `self.0` is a live Lua state, and `text` is NUL-terminated.
        unsafe { luaL_argerror(self.0, index, text.as_ptr()) }
    }

    /// Raises `bad argument #1 to 'name' (X expected, got ..)`, where `X` is `expected`.
    pub fn fail_type(self, index: c_int, expected: &CStr) -> ! {
        // SAFETY: `self.0` is a live Lua state, and `expected` is NUL-terminated.
        unsafe { luaL_typerror(self.0, index, expected.as_ptr()) }
    }

    pub fn collect_garbage(self) {
        // SAFETY: `self.0` is a live Lua state.
        unsafe { lua_gc(self.0, GC_COLLECT, 0) };
    }

    /// The size of Lua's heap in bytes, including uncollected garbage.
    pub fn used_bytes(self) -> usize {
        // SAFETY: `self.0` is a live Lua state.
        let (kilobytes, rest) = unsafe {
            (
                lua_gc(self.0, GC_COUNT_KILOBYTES, 0),
                lua_gc(self.0, GC_COUNT_REMAINDER_BYTES, 0),
            )
        };
        kilobytes as usize * 1024 + rest as usize
    }

    /// Compiles source code, and pushes the function or the error message. Returns whether it succeeded.
    pub fn load(self, source: &[u8], name: &CStr) -> bool {
        let mut rest = source;
        // SAFETY: `self.0` is a live Lua state, and `rest` outlives the call.
        unsafe { lua_load(self.0, read_source, (&raw mut rest).cast(), name.as_ptr()) == 0 }
    }

    /// The bytecode of the function on top of the stack.
    pub fn dump(self) -> Vec<u8> {
        unsafe extern "C" fn write(
            _: *mut State,
            bytes: *const u8,
            length: usize,
            data: *mut c_void,
        ) -> c_int {
            if length > 0 {
                // SAFETY: Lua passes `length` valid bytes, and the vector that `dump` gave it.
                unsafe {
                    (*data.cast::<Vec<u8>>())
                        .extend_from_slice(std::slice::from_raw_parts(bytes, length))
                };
            }
            0
        }
        let mut bytes: Vec<u8> = Vec::new();
        // SAFETY: `self.0` is a live Lua state, and `bytes` outlives the call.
        unsafe { lua_dump(self.0, write, (&raw mut bytes).cast()) };
        bytes
    }

    /// Installs `hook` to be called every `instructions` instructions.
    pub fn set_hook(self, hook: extern "C-unwind" fn(Lua, *mut DebugInfo), instructions: c_int) {
        // SAFETY: `self.0` is a live Lua state.
        unsafe { lua_sethook(self.0, hook, HOOK_MASK_COUNT, instructions) };
    }

    /// The source location of the function `level` frames up the call stack. Level 0 is the current function.
    pub fn debug_info(self, level: c_int) -> Option<DebugInfo> {
        // SAFETY: `lua_Debug` holds only integers and raw pointers, so all zeroes are valid. `lua_getinfo` fills in
        // every field that is read later.
        unsafe {
            let mut info: DebugInfo = std::mem::zeroed();
            if lua_getstack(self.0, level, &mut info) == 0 {
                return None;
            }
            lua_getinfo(self.0, c"Sl".as_ptr(), &mut info);
            Some(info)
        }
    }
}

impl DebugInfo {
    /// Whether the frame is a C function.
    pub fn is_c_function(&self) -> bool {
        // SAFETY: `lua_getinfo` has set `what` to a static string.
        unsafe { CStr::from_ptr(self.what) == c"C" }
    }

    /// The source name, prefixed with `@`. It is valid while the function exists.
    pub fn source<'s>(&self) -> &'s [u8] {
        // SAFETY: `lua_getinfo` has set `source` to a NUL-terminated string.
        unsafe { CStr::from_ptr(self.source).to_bytes() }
    }
}

/// The panic payload for an error outside a protected call, on which stock Lua would exit the process.
pub struct UnprotectedError;

extern "C-unwind" fn on_unprotected_error(_: Lua) -> c_int {
    std::panic::resume_unwind(Box::new(UnprotectedError))
}

/// A `lua_Reader` that returns the source in one piece. `data` points to the unread slice.
unsafe extern "C" fn read_source(
    _: *mut State,
    data: *mut c_void,
    length: *mut usize,
) -> *const c_char {
    // SAFETY: `load` passes its slice as `data`, and Lua passes a valid `length` pointer.
    unsafe {
        let rest = &mut *data.cast::<&[u8]>();
        let piece = std::mem::take(rest);
        *length = piece.len();
        piece.as_ptr().cast()
    }
}
