//! Read-only tables, which a script cannot change.

use super::ffi::Lua;

/// The offset of the `marked` byte in Lua's C struct `Table`, after the fields `next` and `tt`. That byte holds the
/// read-only bit, which `guard.h` calls `quorate_locked`.
const MARKED_OFFSET: usize = 9;
const READONLY_BIT: u8 = 0x80;

fn marked_byte(lua: Lua, table: i32) -> *mut u8 {
    lua.to_pointer(table)
        .cast_mut()
        .cast::<u8>()
        .wrapping_add(MARKED_OFFSET)
}

/// Whether a table is read-only. The value at `table` must be a table.
pub fn is_readonly(lua: Lua, table: i32) -> bool {
    // SAFETY: the value is a Lua table, which has this byte at this offset; see `guard.h`.
    unsafe { *marked_byte(lua, table) & READONLY_BIT != 0 }
}

/// Sets or clears a table's read-only bit. The value at `table` must be a table.
pub fn set_readonly(lua: Lua, table: i32, readonly: bool) {
    // SAFETY: as in `is_readonly`.
    unsafe {
        let mark = marked_byte(lua, table);
        match readonly {
            true => *mark |= READONLY_BIT,
            false => *mark &= !READONLY_BIT,
        }
    }
}
