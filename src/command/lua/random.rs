//! `math.random`, with Redis' generator, so that a seed gives the same sequence as in Redis.

use super::ffi::{Function, Lua};
use super::run;

pub const FUNCTIONS: [(&str, Function); 2] = [("random", random), ("randomseed", random_seed)];

/// The 48-bit linear congruential generator of `drand48`. The upper 31 bits are scaled to `[0, 1)`.
fn next_random(state: &mut u64) -> f64 {
    *state = state.wrapping_mul(0x5_DEEC_E66D).wrapping_add(0xB) & ((1 << 48) - 1);
    let number = (*state >> 17) as u32;
    f64::from(number % i32::MAX as u32) / f64::from(i32::MAX)
}

extern "C-unwind" fn random(lua: Lua) -> i32 {
    let ratio = run::current().map_or(0.0, |run| next_random(&mut run.random_state));
    let bound = |index| lua.check_integer(index) as i32;
    let (low, high) = match lua.top() {
        0 => {
            lua.push_number(ratio);
            return 1;
        }
        1 => (1, bound(1)),
        2 => (bound(1), bound(2)),
        _ => lua.fail("wrong number of arguments"),
    };
    if low > high {
        lua.fail_argument(lua.top(), c"interval is empty");
    }
    let width = f64::from(high.wrapping_sub(low).wrapping_add(1));
    lua.push_number((ratio * width).floor() + f64::from(low));
    1
}

extern "C-unwind" fn random_seed(lua: Lua) -> i32 {
    let seed = lua.check_integer(1) as i32;
    if let Some(run) = run::current() {
        run.random_state = u64::from(seed as u32) << 16 | 0x330E;
    }
    0
}
