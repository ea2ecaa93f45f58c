//! The `quorate` command.

use std::process::ExitCode;

use quorate::limits::SizedAllocator;

#[global_allocator]
static ALLOCATOR: SizedAllocator = SizedAllocator;

fn main() -> ExitCode {
    // The allocator gives each thread its own pages. As huge pages of 2 MiB, they would make the
    // memory grow with the cores. If the kernel refuses the call, only that saving is lost.
    #[cfg(target_os = "linux")]
    let _changed = rustix::thread::disable_transparent_huge_pages(true);
    // macOS starts a program with 256 open files, too few for the connections of `dev --relay`.
    #[cfg(target_os = "macos")]
    quorate::limits::open_files();
    quorate::cli::run(quorate::cli::Cli::read())
}
