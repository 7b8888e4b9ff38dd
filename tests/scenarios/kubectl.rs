//! A test harness for running the host's kubectl binaries against a real cluster.

use crate::local::{Local, text, wait_until};
use anyhow::{Context as _, ensure};
use skiff_test_support::{require_variable, until_blocking};
use std::io::Write as _;
use std::process::{Child, Command, Output, Stdio};

/// The kubectl binaries, oldest first.
pub fn all() -> Vec<String> {
    require_variable("SKIFF_KUBECTL").split_terminator(':').map(str::to_owned).collect()
}

/// Gives one node the product's suspicion timeout, for a scenario that is about to cut it off.
pub fn suspect_promptly(local: &Local, node: &str) -> anyhow::Result<()> {
    let annotate = format!("annotate node {node} {}=1s", skiff_failover::suspicion::TIMEOUT);
    Kubectl::newest(local, "default")?.run(&annotate).map(drop)
}

/// A kubectl binary with its cluster and namespace.
pub struct Kubectl<'l> {
    pub local: &'l Local,
    program: String,
    namespace: String,
}

/// A client's process; killed when dropped.
pub struct Running(pub Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Running {
    /// Waits for the client to exit and returns its exit code.
    pub fn code(mut self) -> anyhow::Result<Option<i32>> {
        let status = until_blocking("the client to exit", || Ok(self.0.try_wait()?))?;
        Ok(status.code())
    }
}

/// Splits a command line into arguments. Single quotes group words.
pub fn words(line: &str) -> Vec<String> {
    let mut args = Vec::new();
    let mut quoted = false;
    let mut word = None::<String>;
    for letter in line.chars() {
        match letter {
            '\'' => {
                quoted = !quoted;
                word.get_or_insert_default();
            }
            ' ' | '\n' if !quoted => args.extend(word.take()),
            _ => word.get_or_insert_default().push(letter),
        }
    }
    args.extend(word);
    args
}

impl<'l> Kubectl<'l> {
    /// The newest kubectl, in a namespace that need not exist yet.
    pub fn newest(local: &'l Local, namespace: &str) -> anyhow::Result<Kubectl<'l>> {
        Ok(Kubectl::of(local, &all().pop().context("there is no kubectl")?, namespace))
    }

    /// A specific kubectl.
    pub fn of(local: &'l Local, program: &str, namespace: &str) -> Kubectl<'l> {
        Kubectl { local, program: program.to_owned(), namespace: namespace.to_owned() }
    }

    pub fn command(&self, line: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.env("KUBECONFIG", self.local.dir.join("kubeconfig")).current_dir(&self.local.dir);
        command.env("KUBECACHEDIR", self.local.dir.join("kubectl-cache"));
        // A scenario writes this script before it runs `kubectl edit`.
        command.env("KUBE_EDITOR", self.local.dir.join("editor"));
        command.args(["--namespace", &self.namespace]).args(words(line)).stdin(Stdio::null());
        command
    }

    /// Runs a command with the given input, without checking its status.
    pub fn output(&self, line: &str, input: &str) -> anyhow::Result<Output> {
        let mut command = self.command(line);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().with_context(|| format!("starting kubectl {line}"))?;
        let mut stdin = child.stdin.take().context("an input")?;
        let input = input.to_owned();
        // A command that reads no input closes it.
        let writer = std::thread::spawn(move || drop(stdin.write_all(input.as_bytes())));
        let output = child.wait_with_output()?;
        let _ = writer.join();
        Ok(output)
    }

    /// Runs a command that must succeed, and returns its output.
    pub fn run(&self, line: &str) -> anyhow::Result<String> {
        self.pipe(line, "")
    }

    /// The same with an input.
    pub fn pipe(&self, line: &str, input: &str) -> anyhow::Result<String> {
        let output = self.output(line, input)?;
        let out = text(&output.stdout);
        let err = text(&output.stderr);
        ensure!(output.status.success(), "kubectl {line}: {}\n{out}{err}", output.status);
        Ok(out)
    }

    /// Runs a command that must succeed and print all these strings to stdout or stderr.
    pub fn expect_output(&self, line: &str, expected: &[&str]) -> anyhow::Result<String> {
        let output = self.output(line, "")?;
        let printed = text(&output.stdout) + &text(&output.stderr);
        ensure!(output.status.success(), "kubectl {line}: {}\n{printed}", output.status);
        for part in expected {
            ensure!(printed.contains(part), "kubectl {line} does not say {part:?}:\n{printed}");
        }
        Ok(printed)
    }

    /// Polls until a command prints all these strings, for eventually consistent state.
    pub fn wait_for_output(&self, line: &str, expected: &[&str]) -> anyhow::Result<String> {
        self.until(line, |printed| expected.iter().all(|part| printed.contains(part)))
    }

    /// Runs a command that must fail and print all these strings.
    pub fn expect_failure(&self, line: &str, expected: &[&str]) -> anyhow::Result<String> {
        let output = self.output(line, "")?;
        let printed = text(&output.stdout) + &text(&output.stderr);
        ensure!(!output.status.success(), "kubectl {line} should fail, but printed:\n{printed}");
        for part in expected {
            ensure!(printed.contains(part), "kubectl {line} is refused, but does not say {part:?}:\n{printed}");
        }
        Ok(printed)
    }

    /// Polls until a command succeeds with acceptable output, and returns it.
    pub fn until(&self, line: &str, good: impl Fn(&str) -> bool) -> anyhow::Result<String> {
        let mut last = String::new();
        let result = wait_until(&format!("kubectl {line} prints the expected output"), || {
            let output = self.output(line, "")?;
            last = text(&output.stdout) + &text(&output.stderr);
            Ok(output.status.success() && good(&last))
        });
        result.with_context(|| format!("last output:\n{last}"))?;
        Ok(last)
    }

    /// Creates the namespace and waits for its default service account, without which pods are rejected.
    pub fn create_namespace(&self) -> anyhow::Result<()> {
        self.run(&format!("create namespace {}", self.namespace))?;
        self.until("get serviceaccount default", |_| true).map(drop)
    }

    /// Starts a long-running command.
    pub fn spawn(&self, line: &str) -> anyhow::Result<Running> {
        let mut command = self.command(line);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Ok(Running(command.spawn().with_context(|| format!("starting kubectl {line}"))?))
    }
}
