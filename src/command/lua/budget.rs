//! A script's work budget: a deterministic limit on its CPU use, counted in work units instead of time. Lua's C code
//! charges the budget too: see `guard.h`.
//!
//! The budget is granted in slices of `SCRIPT_WORK_SLICE` units. The script can be preempted between slices.

use std::cell::UnsafeCell;

use crate::base::limits::SCRIPT_WORK_SLICE;

use super::activity;
use super::ffi::{Lua, State};
use super::version::Version;

/// The number of Lua instructions between two charges to the budget.
pub const INSTRUCTIONS_PER_HOOK: i32 = 1000;

/// Must equal `quorate_cached_bytes` in `guard.h`. Larger copies miss the CPU cache, and are charged at a different
/// rate.
const CPU_CACHE_BYTES: usize = 256 * 1024;

/// The state shared with Lua's C code. Its layout must match `struct quorate_ledger` in `guard.h`.
#[repr(C)]
struct Meter {
    /// Work units left in the current slice. It stays negative only if [`Budget::reserve`] is 0.
    slice_work_left: i64,
    /// The coroutine that last called Lua's API, which is the running one.
    current_coroutine: *mut State,
    /// Replacements for the C library's math functions, whose results differ between CPUs.
    math_functions: [extern "C" fn(f64) -> f64; 12],
    pow: extern "C" fn(f64, f64) -> f64,
    atan2: extern "C" fn(f64, f64) -> f64,
    refill: extern "C" fn() -> i32,
    /// The hash function for long strings. `None` selects Lua's own.
    hash_string: Option<unsafe extern "C" fn(*const u8, usize) -> u32>,
    /// Processing `n` bytes costs `n >> shift`. The first shift applies up to [`CPU_CACHE_BYTES`].
    byte_cost_shifts: [u32; 2],
    /// The cost of creating a coroutine.
    coroutine_work: u32,
}

/// The part of the budget that the C code does not need.
struct Budget {
    meter: *mut Meter,
    total_work: i64,
    /// The remaining work budget, not counting the current slice.
    reserve: i64,
    version: Version,
}

thread_local! {
    static BUDGET: UnsafeCell<Budget> = const {
        UnsafeCell::new(Budget {
            meter: std::ptr::null_mut(),
            total_work: 0,
            reserve: 0,
            version: Version::V1,
        })
    };
}

unsafe extern "C" {
    /// The calling thread's meter.
    safe fn quorate_lua_meter() -> *mut Meter;
}

/// This thread's budget. The pointer is always valid. Its `meter` is valid after [`start_metering`], which is called
/// before any Lua code runs.
#[inline]
fn budget() -> *mut Budget {
    BUDGET.with(UnsafeCell::get)
}

#[inline]
fn meter() -> *mut Meter {
    // SAFETY: see `budget`.
    unsafe { (*budget()).meter }
}

macro_rules! libm_wrappers {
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
unsafe extern "C" fn hash_string(bytes: *const u8, length: usize) -> u32 {
    // SAFETY: guaranteed by the caller.
    xxhash_rust::xxh3::xxh3_64(unsafe { std::slice::from_raw_parts(bytes, length) }) as u32
}

/// Starts metering with a budget of `work` units. The caller holds the Lua VM's lock until [`stop_metering`].
pub fn start_metering(work: u64, version: Version) {
    let total_work = i64::try_from(work).unwrap_or(i64::MAX);
    let slice_work_left = total_work.min(SCRIPT_WORK_SLICE as i64);
    activity::on_script_start();
    // SAFETY: the budget and the meter are thread-local, and no reference to them is held.
    unsafe {
        *budget() = Budget {
            meter: quorate_lua_meter(),
            total_work,
            reserve: total_work - slice_work_left,
            version,
        };
        *meter() = Meter {
            slice_work_left,
            current_coroutine: std::ptr::null_mut(),
            math_functions: libm_wrappers!(
                sin, cos, tan, asin, acos, atan, sinh, cosh, tanh, exp, log, log10
            ),
            pow,
            atan2,
            refill,
            hash_string: (version != Version::V1).then_some(hash_string),
            byte_cost_shifts: version.costs().byte_cost_shifts,
            coroutine_work: version.costs().coroutine,
        };
    }
}

/// Ends metering and lifts the work limit, so that the script's result can be read.
pub fn stop_metering() {
    // SAFETY: as in `start_metering`.
    unsafe {
        (*quorate_lua_meter()).slice_work_left = SCRIPT_WORK_SLICE as i64;
        (*quorate_lua_meter()).current_coroutine = std::ptr::null_mut();
        (*budget()).reserve = i64::MAX;
    }
}

/// Starts the next slice once the current one is used up. Returns whether any budget is left.
#[cold]
extern "C" fn refill() -> i32 {
    // SAFETY: as in `start_metering`.
    unsafe {
        if (*budget()).reserve == 0 {
            return 0;
        }
        let wanted = (SCRIPT_WORK_SLICE as i64).saturating_sub((*meter()).slice_work_left);
        let taken = wanted.min((*budget()).reserve);
        (*budget()).reserve -= taken;
        (*meter()).slice_work_left += taken;
    }
    activity::check_elapsed_time();
    i32::from(!is_exhausted())
}

/// The Lua engine version that the current script runs under.
#[inline]
pub fn version() -> Version {
    // SAFETY: as in `start_metering`.
    unsafe { (*budget()).version }
}

/// The units of work that the script has used so far.
pub fn work_spent() -> u64 {
    // SAFETY: as in `start_metering`.
    unsafe {
        ((*budget()).total_work - (*budget()).reserve).saturating_sub((*meter()).slice_work_left)
            as u64
    }
}

/// Deducts `work` units from the budget. If the budget is exhausted, the next Lua API call raises an error.
#[inline]
pub fn spend(work: u64) {
    // SAFETY: as in `start_metering`.
    unsafe {
        let slice_work_left = (*meter()).slice_work_left;
        (*meter()).slice_work_left =
            slice_work_left.saturating_sub(i64::try_from(work).unwrap_or(i64::MAX));
    }
    if is_exhausted() {
        refill();
    }
}

/// Charges for processing `bytes` bytes.
#[inline]
pub fn spend_bytes(bytes: usize) {
    // SAFETY: as in `start_metering`.
    let shifts = unsafe { (*meter()).byte_cost_shifts };
    spend(bytes as u64 >> shifts[usize::from(bytes > CPU_CACHE_BYTES)]);
}

/// Charges for searching `bytes` bytes. Always uses the rate for data that fits in the CPU cache.
pub fn spend_searched_bytes(bytes: usize) {
    spend(bytes as u64 >> version().costs().byte_cost_shifts[0]);
}

/// Exhausts the budget, which stops the script.
pub fn exhaust() {
    // SAFETY: as in `start_metering`.
    unsafe { ((*meter()).slice_work_left, (*budget()).reserve) = (-1, 0) };
}

/// Whether the budget is exhausted.
#[inline]
pub fn is_exhausted() -> bool {
    // SAFETY: as in `start_metering`.
    unsafe { (*meter()).slice_work_left < 0 }
}

/// Lua calls this every [`INSTRUCTIONS_PER_HOOK`] instructions, and raises an error afterwards if the budget is
/// exhausted.
pub extern "C-unwind" fn instruction_hook(_: Lua, _: *mut super::ffi::DebugInfo) {
    spend(INSTRUCTIONS_PER_HOOK as u64 * version().costs().instruction);
}
