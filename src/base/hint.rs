//! Branch hints.

/// Moves the code that depends on `condition` out of the usual path. After a sleep, a core's caches and branch
/// predictors are cold, and skipping over the code of a feature without work costs a miss in each.
#[inline(always)]
pub fn unlikely(condition: bool) -> bool {
    #[cold]
    #[inline(always)]
    fn cold_path() {}

    if condition {
        cold_path();
    }
    condition
}
