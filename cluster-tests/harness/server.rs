//! The program under test: working directories, servers, commands.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fmt::Display;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, prlimit};
use tempfile::TempDir;

use super::certs;
pub(crate) use super::ports::free_port;
use super::wait::{LIMIT, pace, poll, wait_for};

/// Variables that lead the search for cloud credentials to a closed port, instead of the metadata service of this machine.
const NO_METADATA_SERVICES: [(&str, &str); 3] = [
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://127.0.0.1:1"),
    ("AZURE_POD_IDENTITY_AUTHORITY_HOST", "http://127.0.0.1:1"),
    ("GCE_METADATA_HOST", "127.0.0.1:1"),
];

/// A working directory with certificates, configuration and key files; removed at the end.
#[derive(Debug)]
pub(crate) struct Run {
    dir: TempDir,
    /// What programs find in their environment, beside the usual.
    variables: Mutex<BTreeMap<String, String>>,
}

impl Run {
    /// A directory that holds `server.key`, `server.crt`, `admin.key`, `admin.crt`.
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

    /// Writes a file, its directory included.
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

    /// Replaces the placeholders of the recordings.
    pub(crate) fn fill(&self, text: &str, port: u16) -> String {
        text.replace("{RUN}", self.dir().to_str().expect("path"))
            .replace("{PORT}", &port.to_string())
    }

    /// The program with `args`, in this directory, with a bare environment.
    pub(crate) fn command<S: AsRef<OsStr>>(&self, args: &[S]) -> Command {
        self.program(env!("CARGO_BIN_EXE_kes"), args)
    }

    /// The program through a shell that does `first`.
    pub(crate) fn shell_command(&self, first: &str, args: &[String]) -> Command {
        let script = format!("{first}; exec {} \"$@\"", env!("CARGO_BIN_EXE_kes"));
        let shell = ["-c".to_owned(), script, "kes".to_owned()];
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
            .envs(NO_METADATA_SERVICES)
            .envs(&*self.variables.lock().expect("variables"))
            .stdin(Stdio::null());
        command
    }

    /// Has programs that are started from now on find `value` as a variable of their environment.
    pub(crate) fn set_variable(&self, name: &str, value: &str) {
        let mut variables = self.variables.lock().expect("variables");
        variables.insert(name.to_owned(), value.to_owned());
    }

    /// Runs a client command against the server on `port` as `api_key`.
    pub(crate) fn kes(&self, port: u16, api_key: &str, args: &[&str]) -> Output {
        let mut command = self.command(args);
        command
            .env("MINIO_KES_SERVER", format!("127.0.0.1:{port}"))
            .env("MINIO_KES_API_KEY", api_key);
        output_within(&mut command, Duration::from_secs(30))
    }
}

/// Runs a command to its end; kills it and panics when it does not end in time.
pub(crate) fn output_within(command: &mut Command, limit: Duration) -> Output {
    let child = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("start kes");
    let pid = Pid::from_child(&child);
    let name = format!("{command:?}");
    let waiter = std::thread::spawn(move || child.wait_with_output().expect("output"));
    if poll(limit, || waiter.is_finished().then_some(())).is_none() {
        // Not yet waited for, so the id still names our child.
        let _ = kill_process(pid, Signal::KILL);
        let output = waiter.join().expect("waiter");
        panic!("{name} did not end within {limit:?}; output so far: {output:?}");
    }
    waiter.join().expect("waiter")
}

/// Less than what a server that stops gives to active requests (`SHUTDOWN_GRACE`).
const GRACE: Duration = Duration::from_millis(900);

/// Less than what it gives to clients with an idle connection (`IDLE_GRACE`).
const IDLE_GRACE: Duration = Duration::from_millis(300);

/// A server that was asked to stop.
pub(crate) struct Stopping {
    since: Instant,
}

impl Stopping {
    /// What was got from it by an active request; nothing if this machine was too slow for that, which says
    /// nothing of the server.
    #[track_caller]
    pub(crate) fn in_time<T, E: Display>(&self, answer: Result<T, E>) -> Option<T> {
        self.within(GRACE, answer)
    }

    /// The same over a connection that was idle.
    #[track_caller]
    pub(crate) fn in_idle_time<T, E: Display>(&self, answer: Result<T, E>) -> Option<T> {
        self.within(IDLE_GRACE, answer)
    }

    /// What took less than this from the signal on.
    pub(crate) fn ended_within(&self, limit: Duration) -> Option<()> {
        (self.since.elapsed() < limit).then_some(())
    }

    #[track_caller]
    fn within<T, E: Display>(&self, grace: Duration, answer: Result<T, E>) -> Option<T> {
        let asked = self.since.elapsed();
        match answer {
            Ok(answer) => Some(answer),
            Err(_) if asked > grace => None,
            Err(error) => panic!("{error}, {asked:?} after the signal"),
        }
    }
}

/// Runs `attempt` again, with another server, for as long as this machine is too slow for it.
pub(crate) async fn until_in_time(attempt: impl AsyncFn() -> Option<()>) {
    for _ in 0..5 {
        if attempt().await.is_some() {
            return;
        }
    }
    panic!("this machine is too slow");
}

/// A running server. Killed when dropped.
pub(crate) struct Server {
    child: Child,
    pub(crate) port: u16,
    pub(crate) run: Arc<Run>,
    stdout: String,
    stderr: String,
    /// From the start of the process until it accepted a connection.
    pub(crate) started_in: Duration,
}

impl Server {
    /// A server on the recorded configuration `data/configs/<config>` in a new directory.
    pub(crate) fn recorded(config: &str) -> Self {
        Self::with_config(&Run::new(), "server.yml", recorded_config(config))
    }

    /// A server on the configuration text `config`, which is stored as `name` in `run`.
    pub(crate) fn with_config(run: &Arc<Run>, name: &str, config: &str) -> Self {
        Self::start(run, |port| {
            run.write(name, run.fill(config, port));
            vec![
                "server".to_owned(),
                "--config".to_owned(),
                name.to_owned(),
                "--addr".to_owned(),
                format!("127.0.0.1:{port}"),
            ]
        })
    }

    /// A development server. It ends at SIGHUP, also if the tests were started by a program that ignores that.
    pub(crate) fn dev(run: &Arc<Run>) -> Self {
        let program = env!("CARGO_BIN_EXE_kes");
        Self::start_command(|port| {
            let address = format!("127.0.0.1:{port}");
            let args = ["--default-signal=HUP", program, "server", "--dev", "--addr"];
            let args: Vec<&str> = args.into_iter().chain([address.as_str()]).collect();
            Self::try_command(run, port, run.program("env", &args))
        })
    }

    /// Starts `kes` with the arguments for a port, again if another process took the port.
    pub(crate) fn start(run: &Arc<Run>, args: impl Fn(u16) -> Vec<String>) -> Self {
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

    /// Starts `kes` and waits until it is up; its output if it ends before.
    pub(crate) fn try_start(run: &Arc<Run>, port: u16, args: &[String]) -> Result<Self, String> {
        Self::try_command(run, port, run.command(args))
    }

    /// As [`Self::try_start`], for a command that ends up as `kes`.
    pub(crate) fn try_command(
        run: &Arc<Run>,
        port: u16,
        mut command: Command,
    ) -> Result<Self, String> {
        let (stdout, stderr) = (format!("{port}.out"), format!("{port}.err"));
        let began = Instant::now();
        let mut child = command
            .stdout(File::create(run.path(&stdout)).expect("stdout"))
            .stderr(File::create(run.path(&stderr)).expect("stderr"))
            .spawn()
            .expect("start kes");
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let mut started_in = None;
        let listening = poll(LIMIT, || {
            if let Some(status) = child.try_wait().expect("wait") {
                return Some(Err(status));
            }
            // The port is bound before the server is ready for what it is asked.
            TcpStream::connect_timeout(&address, Duration::from_secs(1)).ok()?;
            started_in.get_or_insert_with(|| began.elapsed());
            run.read(&stdout)
                .contains("up and running")
                .then_some(Ok(()))
        });
        let started_in = started_in.unwrap_or_default();
        let mut server = Self {
            child,
            port,
            run: Arc::clone(run),
            stdout,
            stderr,
            started_in,
        };
        let alive = server.child.try_wait().expect("wait").is_none();
        if listening == Some(Ok(())) && alive {
            return Ok(server);
        }
        let (out, err) = (server.stdout(), server.stderr());
        Err(format!(
            "{listening:?} {command:?}\nstdout:\n{out}\nstderr:\n{err}"
        ))
    }

    pub(crate) fn stdout(&self) -> String {
        self.run.read(&self.stdout)
    }

    pub(crate) fn stderr(&self) -> String {
        self.run.read(&self.stderr)
    }

    /// Waits until the log has all of `texts`: neither answers nor the start of the server wait for it.
    pub(crate) fn until_logged(&self, texts: &[&str]) {
        wait_for(&format!("{texts:?} in the log"), LIMIT, || {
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

    /// Lets it do nothing, and waits until that is so: its threads stop one after the other.
    pub(crate) fn pause(&self) {
        self.signal(Signal::STOP);
        let tasks = format!("/proc/{}/task", self.child.id());
        wait_for("the server to stand still", LIMIT, || {
            let mut tasks = std::fs::read_dir(&tasks).ok()?;
            let stands_still = tasks.all(|task| {
                let stat = task.and_then(|task| std::fs::read_to_string(task.path().join("stat")));
                // The state follows the name, which is in brackets.
                stat.is_ok_and(|stat| {
                    stat.rsplit(") ")
                        .next()
                        .is_some_and(|rest| rest.starts_with('T'))
                })
            });
            stands_still.then_some(())
        });
    }

    /// Asks it to stop, and waits until nobody can connect any more: from then on every answer is that of
    /// a server that stops.
    pub(crate) async fn begin_stop(&self) -> Stopping {
        let since = Instant::now();
        self.signal(Signal::TERM);
        while TcpStream::connect(self.address()).is_ok() {
            assert!(since.elapsed() < LIMIT, "still accepting after SIGTERM");
            pace(Duration::from_millis(2)).await;
        }
        Stopping { since }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Has the configuration read again, and waits until it is in force.
    #[track_caller]
    pub(crate) fn reload(&self) {
        let completed = || self.stdout().matches("SIGHUP signal completed").count();
        let before = completed();
        self.signal(Signal::HUP);
        wait_for("the reload", LIMIT, || (completed() > before).then_some(()));
    }

    /// The status if the process has ended.
    pub(crate) fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("wait")
    }

    /// Waits for the end of the process.
    #[track_caller]
    pub(crate) fn wait_end(&mut self, limit: Duration) -> ExitStatus {
        wait_for("the server to end", limit, || {
            self.child.try_wait().expect("wait")
        })
    }

    /// Kills the process at once.
    pub(crate) fn kill(&mut self) {
        let _ = self.child.kill();
        self.child.wait().expect("wait");
    }

    /// Lets no file of the process grow beyond `bytes` from now on.
    pub(crate) fn limit_files(&self, bytes: u64) {
        let limit = Rlimit {
            current: Some(bytes),
            maximum: Some(bytes),
        };
        let pid = Pid::from_child(&self.child);
        prlimit(Some(pid), Resource::Fsize, limit).expect("limit");
    }

    /// The limits of the process, as the kernel shows them.
    pub(crate) fn limits(&self) -> String {
        let path = format!("/proc/{}/limits", self.child.id());
        std::fs::read_to_string(path).expect("limits")
    }

    /// Resident memory in bytes.
    pub(crate) fn resident_bytes(&self) -> u64 {
        let path = format!("/proc/{}/statm", self.child.id());
        let statm = std::fs::read_to_string(path).expect("statm");
        let pages: u64 = statm
            .split(' ')
            .nth(1)
            .expect("field")
            .parse()
            .expect("number");
        pages * u64::try_from(rustix::param::page_size()).expect("page size")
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

/// The text of a recorded configuration.
pub(crate) fn recorded_config(name: &str) -> &'static str {
    match name {
        "cli.yml" => include_str!("../data/configs/cli.yml"),
        "extra-lost.yml" => include_str!("../data/configs/extra-lost.yml"),
        "extra-proxy.yml" => include_str!("../data/configs/extra-proxy.yml"),
        "extra-unused.yml" => include_str!("../data/configs/extra-unused.yml"),
        "extra-vectors.yml" => include_str!("../data/configs/extra-vectors.yml"),
        "http-auth.yml" => include_str!("../data/configs/http-auth.yml"),
        "http-gone.yml" => include_str!("../data/configs/http-gone.yml"),
        "http-skip.yml" => include_str!("../data/configs/http-skip.yml"),
        "http.yml" => include_str!("../data/configs/http.yml"),
        "page.yml" => include_str!("../data/configs/page.yml"),
        _ => panic!("no recorded configuration {name}"),
    }
}
