//! The external programs that run alongside a cluster, in the versions that `tests/tools.sh`
//! installs.

use std::path::{Path, PathBuf};
use std::process::Command;

/// The path of a tool. If it is missing, fails the test and says how to install it.
pub fn tool(name: &str) -> PathBuf {
    let by = format!("tests/tools.sh {name}");
    installed(&format!("bin/{name}"), &by)
}

/// The program under test: the one that `PROGRAM_UNDER_TEST` names, or else the one that cargo has
/// built with these tests.
pub fn this_build() -> PathBuf {
    let named = std::env::var_os("PROGRAM_UNDER_TEST");
    named.map_or(env!("CARGO_BIN_EXE_quorate").into(), PathBuf::from)
}

/// A command for the program under test, without the settings in the user's environment.
pub fn quorate() -> Command {
    let mut command = Command::new(this_build());
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("QUORATE_")) {
        command.env_remove(name);
    }
    command
}

/// The program of a release, which is built from the git history.
pub fn release(name: &str) -> PathBuf {
    tool(&format!("quorate-{name}"))
}

/// The path of a file that the project installs. It does not depend on cargo's build directory. If
/// the file is missing, fails the test and names the command that installs it.
pub fn installed(path: &str, by: &str) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let there = root.join("target/tools").join(path);
    let install = format!("this test needs {path}: run `{by}` as root on Debian 12");
    assert!(there.exists(), "{install}");
    there
}

/// Copies a directory with everything in it.
pub fn copy_tree(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a directory");
    for entry in std::fs::read_dir(from).expect("a directory to copy") {
        let entry = entry.expect("an entry");
        let target = to.join(entry.file_name());
        if entry.file_type().expect("a type").is_dir() {
            copy_tree(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).expect("a copy");
        }
    }
}
