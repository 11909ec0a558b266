//! Runs the `kes` binary under test: working directories, servers and commands.

pub(crate) mod api_settings;
pub(crate) mod documented;
pub(crate) mod edge;
pub(crate) mod reload;
pub(crate) mod single_node;
pub(crate) mod startup;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, prlimit};
use tempfile::TempDir;

use crate::harness::clients::certs;
pub(crate) use crate::harness::ports::free_port;
use crate::harness::wait::{WAIT_TIMEOUT, Wait, poll, wait_for};

/// Environment variables that point cloud credential discovery at a closed port instead of this machine's metadata
/// service.
const NO_METADATA_SERVICES: [(&str, &str); 3] = [
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://127.0.0.1:1"),
    ("AZURE_POD_IDENTITY_AUTHORITY_HOST", "http://127.0.0.1:1"),
    ("GCE_METADATA_HOST", "127.0.0.1:1"),
];

/// A temporary working directory with certificates, configuration and key files. Removed when dropped.
#[derive(Debug)]
pub(crate) struct TestDirectory {
    dir: TempDir,
    /// Additional environment variables for the programs that run in this directory.
    variables: Mutex<BTreeMap<String, String>>,
}

impl AsRef<Path> for TestDirectory {
    fn as_ref(&self) -> &Path {
        self.dir.path()
    }
}

impl TestDirectory {
    /// Creates a directory that contains `server.key`, `server.crt`, `admin.key` and `admin.crt`.
    pub(crate) fn new() -> Arc<Self> {
        let dir = tempfile::Builder::new()
            .prefix("kes-test-")
            .tempdir()
            .expect("directory");
        let run = Self {
            dir,
            variables: Mutex::default(),
        };
        let (certificate, key) = certs::server_pem();
        run.write("server.crt", certificate);
        run.write("server.key", key);
        let (certificate, key) = certs::client_pem("admin");
        run.write("admin.crt", certificate);
        run.write("admin.key", key);
        std::fs::create_dir(run.path("tmp")).expect("tmp");
        Arc::new(run)
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Adds the commands `bao` and `vault` to `directory`. They use the server `bao`, with its root token.
    pub(crate) fn install_bao(&self, bao: &keswick_test_services::bao::Bao, directory: &str) {
        self.set_variable("BAO_ADDR", &bao.url());
        self.set_variable("BAO_TOKEN", &bao.token);
        for name in ["bao", "vault"] {
            std::os::unix::fs::symlink(&bao.program, self.path(directory).join(name))
                .expect("a link");
        }
    }

    /// Writes a file, creating its parent directories.
    pub(crate) fn write(&self, name: &str, text: impl AsRef<[u8]>) {
        let path = self.path(name);
        if let Some(parent) = path.parent() {
            std::fs::create_dir_all(parent).expect("directory");
        }
        std::fs::write(path, text).expect("write");
    }

    pub(crate) fn read(&self, name: &str) -> String {
        String::from_utf8_lossy(&std::fs::read(self.path(name)).expect("read")).into_owned()
    }

    /// Replaces the placeholders `{RUN}` and `{PORT}` in `text`.
    pub(crate) fn fill_placeholders(&self, text: &str, port: u16) -> String {
        text.replace("{RUN}", self.dir().to_str().expect("path"))
            .replace("{PORT}", &port.to_string())
    }

    /// Builds a `kes` command with `args` that runs in this directory with a minimal environment.
    pub(crate) fn command<S: AsRef<OsStr>>(&self, args: &[S]) -> Command {
        self.program(env!("CARGO_BIN_EXE_kes"), args)
    }

    /// Builds a command that runs the shell command `first` and then executes `kes` with `args`.
    pub(crate) fn shell_command(&self, first: &str, args: &[String]) -> Command {
        let script = format!(r#"{first}; exec "$0" "$@""#);
        let shell = [
            "-c".to_owned(),
            script,
            env!("CARGO_BIN_EXE_kes").to_owned(),
        ];
        let args: Vec<String> = shell.into_iter().chain(args.iter().cloned()).collect();
        self.program("sh", &args)
    }

    pub(crate) fn program<S: AsRef<OsStr>>(&self, program: &str, args: &[S]) -> Command {
        let mut command = Command::new(program);
        command
            .args(args)
            .current_dir(self.dir())
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .env("HOME", self.dir())
            .env("TMPDIR", self.path("tmp"))
            .env("TZ", "UTC")
            // Print a backtrace for each panic, but capture none for errors, which is slow.
            .envs([("RUST_BACKTRACE", "1"), ("RUST_LIB_BACKTRACE", "0")])
            // `rigs/other-machine` simulates its processors with a library.
            .envs(std::env::var_os("LD_PRELOAD").map(|libraries| ("LD_PRELOAD", libraries)))
            .envs(NO_METADATA_SERVICES)
            .envs(&*self.variables.lock().expect("variables"))
            .stdin(Stdio::null());
        command
    }

    /// Sets an environment variable for all programs started from now on.
    pub(crate) fn set_variable(&self, name: &str, value: &str) {
        let mut variables = self.variables.lock().expect("variables");
        variables.insert(name.to_owned(), value.to_owned());
    }

    /// Runs a client command against the server on `port`, authenticated with `api_key`.
    pub(crate) fn kes(&self, port: u16, api_key: &str, args: &[&str]) -> Output {
        let mut command = self.command(args);
        command
            .env("MINIO_KES_SERVER", format!("127.0.0.1:{port}"))
            .env("MINIO_KES_API_KEY", api_key);
        output_within(&mut command, WAIT_TIMEOUT)
    }
}

/// Runs a command to completion. Kills it and panics if it takes longer than `limit`.
pub(crate) fn output_within(command: &mut Command, limit: Duration) -> Output {
    // In the foreground of the terminal that runs the tests, a purge would ask a question there.
    let child = std::os::unix::process::CommandExt::process_group(command, 0)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("start kes");
    let pid = Pid::from_child(&child);
    let name = format!("{command:?}");
    let waiter = std::thread::spawn(move || child.wait_with_output().expect("output"));
    if poll(limit, || waiter.is_finished().then_some(())).is_none() {
        // The child has not been reaped yet, so the PID still refers to it.
        let _ = kill_process(pid, Signal::KILL);
        let output = waiter.join().expect("waiter");
        panic!("{name} did not end within {limit:?}; output so far: {output:?}");
    }

    // Whether a command warns of swap depends on the machine and the user.
    let mut output = waiter.join().expect("waiter");
    output.stderr = output
        .stderr
        .split_inclusive(|byte| *byte == b'\n')
        .filter(|line| !line.starts_with(b"WARNING: memory is not locked"))
        .collect::<Vec<_>>()
        .concat();
    output
}

/// A running server. Killed when dropped.
pub(crate) struct Server {
    child: Child,
    pub(crate) port: u16,
    pub(crate) run: Arc<TestDirectory>,
    stdout: String,
    stderr: String,
    /// Time from the start of the process until it accepted a connection.
    pub(crate) started_in: Duration,
}

impl Server {
    /// Starts a server in a new directory with the configuration `data/configs/<config>`.
    pub(crate) fn with_recorded_config(config: &str) -> Self {
        Self::with_config(&TestDirectory::new(), "server.yml", recorded_config(config))
    }

    /// Writes the configuration `config` to the file `name` in `run` and starts a server with it.
    pub(crate) fn with_config(run: &Arc<TestDirectory>, name: &str, config: &str) -> Self {
        Self::start(run, |port| {
            run.write(name, run.fill_placeholders(config, port));
            vec![
                "server".to_owned(),
                "--config".to_owned(),
                name.to_owned(),
                "--addr".to_owned(),
                format!("127.0.0.1:{port}"),
            ]
        })
    }

    /// Starts a server for a test that bounds its memory, which grows with the number of workers.
    pub(crate) fn with_two_workers(config: &str) -> Self {
        let run = TestDirectory::new();
        run.set_variable("KES_WORKERS", "2");
        Self::with_config(&run, "server.yml", config)
    }

    /// Starts a development server. SIGHUP terminates it, even if the parent of the tests ignores that signal.
    pub(crate) fn dev(run: &Arc<TestDirectory>) -> Self {
        let program = env!("CARGO_BIN_EXE_kes");
        Self::start_command(|port| {
            let address = format!("127.0.0.1:{port}");
            let args = ["--default-signal=HUP", program, "server", "--dev", "--addr"];
            let args: Vec<&str> = args.into_iter().chain([address.as_str()]).collect();
            Self::try_command(run, port, run.program("env", &args))
        })
    }

    /// Starts `kes` with the arguments that `args` builds for a free port. Retries if another process takes the port.
    pub(crate) fn start(run: &Arc<TestDirectory>, args: impl Fn(u16) -> Vec<String>) -> Self {
        Self::start_command(|port| Self::try_start(run, port, &args(port)))
    }

    fn start_command(start: impl Fn(u16) -> Result<Self, String>) -> Self {
        for _ in 0..5 {
            let port = free_port();
            match start(port) {
                Ok(server) => return server,
                Err(output) if output.to_lowercase().contains("in use") => {}
                Err(output) => panic!("the server did not start:\n{output}"),
            }
        }
        panic!("no free port in five attempts");
    }

    /// Starts `kes` and waits until it is up. Returns its output as the error if it exits first.
    pub(crate) fn try_start(
        run: &Arc<TestDirectory>,
        port: u16,
        args: &[String],
    ) -> Result<Self, String> {
        Self::try_command(run, port, run.command(args))
    }

    /// Runs `command`, which must execute `kes`, and waits until the server is up. Returns its output as the error if
    /// it exits first.
    pub(crate) fn try_command(
        run: &Arc<TestDirectory>,
        port: u16,
        mut command: Command,
    ) -> Result<Self, String> {
        let began = Instant::now();
        let mut server = Self::spawn(run, port, &mut command);
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));

        let mut started_in = None;
        let listening = poll(WAIT_TIMEOUT, || {
            if let Some(status) = server.exit_status() {
                return Some(Err(status));
            }
            // The port is bound before the server can handle requests, so also wait for the startup message.
            TcpStream::connect_timeout(&address, Duration::from_secs(1)).ok()?;
            started_in.get_or_insert_with(|| began.elapsed());
            server.stdout().contains("up and running").then_some(Ok(()))
        });
        server.started_in = started_in.unwrap_or_default();

        let alive = server.child.try_wait().expect("wait").is_none();
        if listening == Some(Ok(())) && alive {
            return Ok(server);
        }
        let (out, err) = (server.stdout(), server.stderr());
        Err(format!(
            "{listening:?}\nstderr:\n{err}\nstdout:\n{out}\ncommand: {command:?}"
        ))
    }

    fn spawn(run: &Arc<TestDirectory>, port: u16, command: &mut Command) -> Self {
        let (stdout, stderr) = (format!("{port}.out"), format!("{port}.err"));
        let child = command
            .stdout(File::create(run.path(&stdout)).expect("stdout"))
            .stderr(File::create(run.path(&stderr)).expect("stderr"))
            .spawn()
            .expect("start kes");
        Self {
            child,
            port,
            run: Arc::clone(run),
            stdout,
            stderr,
            started_in: Duration::ZERO,
        }
    }

    /// Starts a server with the configuration `server.yml` in `run`, and returns when it waits for something unavailable.
    pub(crate) fn start_blocked(run: &Arc<TestDirectory>, port: u16) -> Self {
        let server = Self::start_listening(run, port);
        server.until_logged(&["the node waits"]);
        server
    }

    /// Starts a server with the configuration `server.yml` in `run`, and returns at once.
    pub(crate) fn start_without_waiting(run: &Arc<TestDirectory>, port: u16) -> Self {
        let address = format!("127.0.0.1:{port}");
        let mut command = run.command(&["server", "--config", "server.yml", "--addr", &address]);
        Self::spawn(run, port, &mut command)
    }

    /// Starts a server with the configuration `server.yml` in `run`, and returns when its port is open.
    pub(crate) fn start_listening(run: &Arc<TestDirectory>, port: u16) -> Self {
        let server = Self::start_without_waiting(run, port);
        wait_for("an open port", WAIT_TIMEOUT, || {
            TcpStream::connect(server.address()).ok()
        });
        server
    }

    /// Waits until a server from [`Self::start_blocked`] has started.
    pub(crate) fn until_up(&self) {
        wait_for("the start", WAIT_TIMEOUT, || {
            self.stdout().contains("up and running").then_some(())
        });
    }

    pub(crate) fn stdout(&self) -> String {
        self.run.read(&self.stdout)
    }

    pub(crate) fn stderr(&self) -> String {
        self.run.read(&self.stderr)
    }

    /// Waits until the log contains all of `texts`. Logging is asynchronous: neither responses nor startup wait for it.
    pub(crate) fn until_logged(&self, texts: &[&str]) {
        wait_for(&format!("{texts:?} in the log"), WAIT_TIMEOUT, || {
            let log = self.stderr();
            texts.iter().all(|text| log.contains(text)).then_some(())
        });
    }

    pub(crate) fn address(&self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.port))
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("signal");
    }

    /// Sends SIGSTOP and waits until all threads have stopped, which they do one by one.
    pub(crate) fn pause(&self) {
        self.signal(Signal::STOP);
        let tasks = format!("/proc/{}/task", self.child.id());
        wait_for("the server to stand still", WAIT_TIMEOUT, || {
            let stands_still = std::fs::read_dir(&tasks).ok()?.all(|task| {
                let stat = task.and_then(|task| std::fs::read_to_string(task.path().join("stat")));
                // The state follows the thread name, which is in parentheses.
                stat.is_ok_and(|stat| {
                    stat.rsplit(") ")
                        .next()
                        .is_some_and(|rest| rest.starts_with('T'))
                })
            });
            stands_still.then_some(())
        });
    }

    /// Sends SIGTERM and waits until the server refuses connections. All later responses come from a server that is
    /// shutting down.
    pub(crate) async fn begin_stop(&self) {
        self.signal(Signal::TERM);

        let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(2));
        while TcpStream::connect(self.address()).is_ok() {
            wait.retry("still accepting after SIGTERM").await;
        }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends SIGHUP and waits until the server has reloaded its configuration.
    #[track_caller]
    pub(crate) fn reload(&self) {
        let completed = || self.stdout().matches("SIGHUP signal completed").count();
        let before = completed();
        self.signal(Signal::HUP);
        wait_for("the reload", WAIT_TIMEOUT, || {
            (completed() > before).then_some(())
        });
    }

    /// Returns the exit status, or `None` if the process is still running.
    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("wait")
    }

    /// Waits for the process to exit.
    #[track_caller]
    pub(crate) fn wait_for_exit(&mut self, limit: Duration) -> ExitStatus {
        wait_for("the server to end", limit, || {
            self.child.try_wait().expect("wait")
        })
    }

    /// Kills the process with SIGKILL.
    pub(crate) fn kill(&mut self) {
        let _ = self.child.kill();
        self.child.wait().expect("wait");
    }

    /// Limits the size of the files that the process writes to `bytes`.
    pub(crate) fn limit_file_size(&self, bytes: u64) {
        let limit = Rlimit {
            current: Some(bytes),
            maximum: Some(bytes),
        };
        let pid = Pid::from_child(&self.child);
        prlimit(Some(pid), Resource::Fsize, limit).expect("limit");
    }

    /// Returns the process's resource limits from `/proc`.
    pub(crate) fn limits(&self) -> String {
        let path = format!("/proc/{}/limits", self.child.id());
        std::fs::read_to_string(path).expect("limits")
    }

    /// Returns the resident memory in bytes.
    pub(crate) fn resident_bytes(&self) -> u64 {
        self.memory_bytes("VmRSS:")
    }

    /// Returns the resident memory in bytes, without the program and other mapped files.
    pub(crate) fn anonymous_bytes(&self) -> u64 {
        self.memory_bytes("RssAnon:")
    }

    /// Returns the highest resident memory since the start, in bytes.
    pub(crate) fn peak_bytes(&self) -> u64 {
        self.memory_bytes("VmHWM:")
    }

    fn memory_bytes(&self, field: &str) -> u64 {
        let path = format!("/proc/{}/status", self.child.id());
        let status = std::fs::read_to_string(path).expect("a status");
        let value = status.lines().find_map(|line| line.strip_prefix(field));
        let kib = value.and_then(|value| value.trim().strip_suffix(" kB")?.parse::<u64>().ok());
        kib.expect(field) * 1024
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("--- server on port {}: stderr", self.port);
            let stderr = self.stderr();
            let lines: Vec<&str> = stderr.lines().collect();
            for line in &lines[lines.len().saturating_sub(15)..] {
                eprintln!("{line}");
            }
        }
    }
}

/// Returns the configuration file `name` from `data/configs`.
pub(crate) fn recorded_config(name: &str) -> &'static str {
    match name {
        "cli.yml" => include_str!("../../data/configs/cli.yml"),
        "extra-lost.yml" => include_str!("../../data/configs/extra-lost.yml"),
        "extra-proxy.yml" => include_str!("../../data/configs/extra-proxy.yml"),
        "extra-unused.yml" => include_str!("../../data/configs/extra-unused.yml"),
        "extra-vectors.yml" => include_str!("../../data/configs/extra-vectors.yml"),
        "http-auth.yml" => include_str!("../../data/configs/http-auth.yml"),
        "http-gone.yml" => include_str!("../../data/configs/http-gone.yml"),
        "http-skip.yml" => include_str!("../../data/configs/http-skip.yml"),
        "http.yml" => include_str!("../../data/configs/http.yml"),
        "page.yml" => include_str!("../../data/configs/page.yml"),
        _ => panic!("no recorded configuration {name}"),
    }
}
