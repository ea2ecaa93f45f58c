//! The two terminals of a reader of the manual: one runs `quorate dev`, and the other a shell.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::ports::free_ports;
use super::tools::this_build;

/// Follows the output of each command, before its exit code.
const END: &str = "--exit code--";

/// The result of one command.
#[derive(Debug)]
pub struct Typed {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

/// A development cluster of up to six nodes on free ports, and a shell beside it. The nodes exit
/// when this value is dropped.
pub struct Terminals {
    dev: Child,
    shell: Child,
    shell_output: BufReader<ChildStdout>,
    base: u16,
    /// What `quorate dev` printed when its nodes were ready.
    pub welcome: String,
    dir: TempDir,
}

impl Terminals {
    /// Starts `quorate dev` with these arguments in an empty home directory.
    pub fn open(arguments: &str) -> Self {
        let (dir, base) = (tempfile::tempdir().unwrap(), free_ports(6));
        let (dev, welcome) = start_dev(dir.path(), base, arguments);
        let mut second = shell(dir.path());
        second.env("QUORATE_ENDPOINTS", format!("127.0.0.1:{base}"));
        second.env("QUORATE_ADMIN_ENDPOINTS", format!("127.0.0.1:{}", base + 1));
        let mut shell = second.stdin(Stdio::piped()).spawn().unwrap();
        Self {
            dev,
            shell_output: output_of(&mut shell),
            shell,
            base,
            welcome,
            dir,
        }
    }

    /// Stops `quorate dev`, and starts it with these arguments in the same home directory.
    pub fn restart(&mut self, arguments: &str) {
        kill_process(Pid::from_child(&self.dev), Signal::TERM).unwrap();
        assert!(self.dev.wait().unwrap().success());
        (self.dev, self.welcome) = start_dev(self.dir.path(), self.base, arguments);
    }

    /// Runs a command in the shell, with this cluster's ports in place of the default ones.
    pub fn run(&mut self, command: &str) -> Typed {
        let mut command = command.to_owned();
        for (offset, before) in (0..60).flat_map(|n| [(n, "127.0.0.1:"), (n, "-p ")]) {
            let (default, own) = (8080 + offset, self.base + offset);
            command = command.replace(&format!("{before}{default}"), &format!("{before}{own}"));
        }
        let input = self.shell.stdin.as_mut().unwrap();
        writeln!(input, "{{ {command}\n}} </dev/null 2>stderr; echo {END}$?").unwrap();
        let mut printed = String::new();
        while !printed.contains(END) {
            let read = self.shell_output.read_line(&mut printed).unwrap();
            assert!(read > 0, "{command}");
        }
        let (stdout, code) = printed.split_once(END).unwrap();
        Typed {
            code: code.trim().parse().unwrap(),
            stdout: stdout.trim().to_owned(),
            stderr: std::fs::read_to_string(self.dir.path().join("stderr")).unwrap(),
        }
    }
}

impl Drop for Terminals {
    fn drop(&mut self) {
        if kill_process(Pid::from_child(&self.dev), Signal::TERM).is_ok() {
            drop(self.dev.wait());
        }
        drop(self.shell.kill());
        drop(self.shell.wait());
    }
}

/// Starts `quorate dev`, and reads its welcome.
fn start_dev(home: &Path, base: u16, arguments: &str) -> (Child, String) {
    let line = format!("exec quorate dev --base-port {base} {arguments}");
    let mut dev = shell(home).args(["-c", &line]).spawn().unwrap();
    let (mut welcome, mut printed) = (String::new(), output_of(&mut dev));
    while !welcome.contains("Ctrl-C") {
        assert!(printed.read_line(&mut welcome).unwrap() > 0, "{welcome}");
    }
    (dev, welcome)
}

/// A shell that finds the program under test and the installed tools, and has no other settings.
fn shell(home: &Path) -> Command {
    let programs = this_build().parent().unwrap().to_owned();
    let tools = concat!(env!("CARGO_MANIFEST_DIR"), "/target/tools/bin");
    let inherited = std::env::var("PATH").unwrap();
    let mut shell = Command::new("sh");
    shell.env_clear().env("HOME", home).current_dir(home);
    shell.env(
        "PATH",
        format!("{}:{tools}:{inherited}", programs.display()),
    );
    shell.stdout(Stdio::piped());
    shell
}

fn output_of(child: &mut Child) -> BufReader<ChildStdout> {
    BufReader::new(child.stdout.take().unwrap())
}
