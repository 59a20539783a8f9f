//! A script's remaining work budget. Lua's C code charges it too: see `guard.h`.
//!
//! The budget is granted in slices of `SCRIPT_WORK_SLICE` units. The script can be preempted between slices.

use std::cell::UnsafeCell;

use crate::base::limits::SCRIPT_WORK_SLICE;

use super::activity;
use super::ffi::{Lua, State};
use super::version::Version;

/// The number of Lua instructions between two charges to the budget.
pub const HOOK_INSTRUCTIONS: i32 = 1000;

/// Must equal `quorate_cached_bytes` in `guard.h`. Larger copies miss the CPU cache, and are charged at a different
/// rate.
const CPU_CACHE_BYTES: usize = 256 * 1024;

/// The state shared with Lua's C code. Its layout must match `struct quorate_ledger` in `guard.h`.
#[repr(C)]
struct Meter {
    /// Work left in the current slice. Negative only if `reserve` is 0.
    left: i64,
    current: *mut State,
    math_functions: [extern "C" fn(f64) -> f64; 12],
    pow: extern "C" fn(f64, f64) -> f64,
    atan2: extern "C" fn(f64, f64) -> f64,
    refill: extern "C" fn() -> i32,
    hash: Option<unsafe extern "C" fn(*const u8, usize) -> u32>,
    byte_shifts: [u32; 2],
    coroutine_work: u32,
}

/// The part of the budget that the C code does not need.
struct Budget {
    meter: *mut Meter,
    granted: i64,
    /// The remaining work budget, not counting the current slice.
    reserve: i64,
    version: Version,
}

thread_local! {
    static BUDGET: UnsafeCell<Budget> = const {
        UnsafeCell::new(Budget {
            meter: std::ptr::null_mut(),
            granted: 0,
            reserve: 0,
            version: Version::V1,
        })
    };
}

unsafe extern "C" {
    /// The calling thread's meter.
    safe fn quorate_lua_meter() -> *mut Meter;
}

/// This thread's budget. The pointer is always valid. Its `meter` is valid after [`open`], and so for all code that
/// runs inside an engine.
#[inline]
fn budget() -> *mut Budget {
    BUDGET.with(UnsafeCell::get)
}

#[inline]
fn meter() -> *mut Meter {
    // SAFETY: see `budget`.
    unsafe { (*budget()).meter }
}

macro_rules! functions {
    ($($name:ident),*) => {
        [$({
            extern "C" fn function(value: f64) -> f64 {
                libm::$name(value)
            }
            function
        }),*]
    };
}

extern "C" fn pow(base: f64, exponent: f64) -> f64 {
    libm::pow(base, exponent)
}

extern "C" fn atan2(y: f64, x: f64) -> f64 {
    libm::atan2(y, x)
}

/// # Safety
/// `bytes` points to `length` bytes.
unsafe extern "C" fn hash(bytes: *const u8, length: usize) -> u32 {
    // SAFETY: guaranteed by the caller.
    xxhash_rust::xxh3::xxh3_64(unsafe { std::slice::from_raw_parts(bytes, length) }) as u32
}

/// Starts metering with a budget of `work`. The engine's lock is held until [`close`].
pub fn open(work: u64, version: Version) {
    let granted = i64::try_from(work).unwrap_or(i64::MAX);
    let left = granted.min(SCRIPT_WORK_SLICE as i64);
    activity::on_script_start();
    // SAFETY: the budget and the meter are thread-local, and no reference to them is held.
    unsafe {
        *budget() = Budget {
            meter: quorate_lua_meter(),
            granted,
            reserve: granted - left,
            version,
        };
        *meter() = Meter {
            left,
            current: std::ptr::null_mut(),
            math_functions: functions!(
                sin, cos, tan, asin, acos, atan, sinh, cosh, tanh, exp, log, log10
            ),
            pow,
            atan2,
            refill,
            hash: (version != Version::V1).then_some(hash),
            byte_shifts: version.costs().byte_shifts,
            coroutine_work: version.costs().coroutine,
        };
    }
}

/// Ends metering and lifts the work limit, so that the script's result can be read.
pub fn close() {
    // SAFETY: as in `open`.
    unsafe {
        (*quorate_lua_meter()).left = SCRIPT_WORK_SLICE as i64;
        (*quorate_lua_meter()).current = std::ptr::null_mut();
        (*budget()).reserve = i64::MAX;
    }
}

/// Starts the next slice once `left` is negative. Returns whether any budget is left.
#[cold]
extern "C" fn refill() -> i32 {
    // SAFETY: as in `open`.
    unsafe {
        if (*budget()).reserve == 0 {
            return 0;
        }
        let wanted = (SCRIPT_WORK_SLICE as i64).saturating_sub((*meter()).left);
        let taken = wanted.min((*budget()).reserve);
        (*budget()).reserve -= taken;
        (*meter()).left += taken;
    }
    activity::tick();
    i32::from(!is_exhausted())
}

/// The engine version of the script that runs.
#[inline]
pub fn version() -> Version {
    // SAFETY: as in `open`.
    unsafe { (*budget()).version }
}

/// The units of work that the script has used so far.
pub fn work_spent() -> u64 {
    // SAFETY: as in `open`.
    unsafe { ((*budget()).granted - (*budget()).reserve).saturating_sub((*meter()).left) as u64 }
}

/// Charges work. If the budget is exhausted, the next Lua API call raises an error.
#[inline]
pub fn spend(work: u64) {
    // SAFETY: as in `open`.
    unsafe {
        let left = (*meter()).left;
        (*meter()).left = left.saturating_sub(i64::try_from(work).unwrap_or(i64::MAX));
    }
    if is_exhausted() {
        refill();
    }
}

/// Charges for processing `bytes` bytes.
#[inline]
pub fn spend_bytes(bytes: usize) {
    // SAFETY: as in `open`.
    let shifts = unsafe { (*meter()).byte_shifts };
    spend(bytes as u64 >> shifts[usize::from(bytes > CPU_CACHE_BYTES)]);
}

/// Charges for searching `bytes` bytes. Always uses the rate for data that fits in the CPU cache.
pub fn spend_search(bytes: usize) {
    spend(bytes as u64 >> version().costs().byte_shifts[0]);
}

/// Exhausts the budget, which stops the script.
pub fn spend_all() {
    // SAFETY: as in `open`.
    unsafe { ((*meter()).left, (*budget()).reserve) = (-1, 0) };
}

/// Whether the budget is exhausted.
#[inline]
pub fn is_exhausted() -> bool {
    // SAFETY: as in `open`.
    unsafe { (*meter()).left < 0 }
}

/// Lua calls this every [`HOOK_INSTRUCTIONS`], and raises an error afterwards if the budget is exhausted.
pub extern "C-unwind" fn hook(_: Lua, _: *mut super::ffi::DebugInfo) {
    spend(HOOK_INSTRUCTIONS as u64 * version().costs().instruction);
}
