//! The `quorate` binary.

#[cfg(not(feature = "sim"))]
mod mimalloc;
#[cfg(not(feature = "sim"))]
mod process;

#[cfg(not(feature = "sim"))]
fn main() -> std::process::ExitCode {
    process::main()
}

/// Cargo builds the binary for every integration test, also for the simulator, whose library has no server.
#[cfg(feature = "sim")]
fn main() -> std::process::ExitCode {
    eprintln!("quorate: built with the feature `sim`, which is only for the simulator's tests");
    std::process::ExitCode::FAILURE
}
