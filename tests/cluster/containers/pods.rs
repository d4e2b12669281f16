//! Runs the manifest's container in namespaces: as PID 1, without root, on a read-only root file system.

use std::cell::Cell;
use std::fs::{self, File, Permissions};
use std::io::{Read, Write};
use std::net::{TcpStream, UdpSocket};
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use electrode::fabric::{Fabric, FabricConfig, Host};
use tempfile::TempDir;

use super::manifest;
use crate::harness::*;

/// A minimal container runtime. Its arguments are the host name, the volume and the command.
const RUNTIME: &str = r#"
echo "$1" > /proc/sys/kernel/hostname
mount --bind -o ro root root
for dir in usr lib lib64; do [ ! -e /$dir ] || mount --bind -o ro /$dir root/$dir; done
mount -t proc proc root/proc
mount -t sysfs -o ro sysfs root/sys
mount --bind "$2" root/var/lib/electrode
[ ! -e "$2.hosts" ] || mount --bind "$2.hosts" root/etc/hosts
shift 2
exec unshare --root=root --wd=/etc/electrode "$@"
"#;

/// The tests add this listener, because their Redis client lacks TLS. It has the same passwords as the manifest's.
const LOCAL_REDIS: &str = "127.0.0.1:6380";

/// A simulated Kubernetes cluster: virtual hosts, a container image, volumes and DNS records (in `/etc/hosts`).
pub struct Testbed {
    dir: TempDir,
    pub fabric: Fabric,
    /// The container's arguments.
    pub args: Vec<&'static str>,
    bounding_set: String,
    serial: Cell<u32>,
}

fn chown_to_fs_group(path: &Path, mode: u32) {
    chown(path, Some(0), manifest::value("fsGroup").parse().ok()).unwrap();
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

impl Testbed {
    /// Creates a testbed whose pods have the manifest's capabilities and encrypt their traffic.
    pub fn new() -> Self {
        Self::with_options(manifest::bounding_set(), &[])
    }

    /// Creates a testbed whose pods fall back to the UDP backend, which starts faster. Their traffic is
    /// authenticated but not encrypted.
    pub fn without_capabilities() -> Self {
        Self::with_options("-all".into(), &["--no-encrypt"])
    }

    fn with_options(bounding_set: String, key_flags: &[&str]) -> Self {
        let fabric = Fabric::new(FabricConfig { hosts: 6, ..FabricConfig::default() }).unwrap();
        // /tmp is often mounted with nosuid, which disables file capabilities.
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let args = [manifest::args(), vec!["--resp", LOCAL_REDIS]].concat();
        let testbed = Self { dir, fabric, args, bounding_set, serial: Cell::new(0) };
        for dir in ["usr", "lib", "lib64", "proc", "sys", "etc/electrode", "var/lib/electrode"] {
            fs::create_dir_all(testbed.path("root").join(dir)).unwrap();
        }
        // Copy the executable with `cp`. If this process wrote it, another test's child could inherit the
        // open descriptor, and executing it would fail with ETXTBSY.
        let executable = testbed.path("root/paxos-demo");
        succeed(Command::new("cp").arg(program()).arg(&executable));
        succeed(Command::new("setcap").arg(manifest::file_capabilities()).arg(executable));
        testbed.write("root/etc/nsswitch.conf", "hosts: files\n");
        testbed.write("root/etc/hosts", "");
        testbed.write("passwords", "secret\n");
        let [keys, clients] =
            ["keys.toml", "clients.toml"].map(|name| testbed.path(name).display().to_string());
        assert!(run(&[&["key", "new", &keys], key_flags].concat()).status.success());
        assert!(run(&["key", "client", &keys, &clients]).status.success());
        let request =
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=electrode-redis";
        let files = ["-keyout", "tls.key", "-out", "tls.crt"];
        succeed(Command::new("openssl").args(request.split(' ')).args(files).current_dir(testbed.dir.path()));
        testbed.configure(&manifest::cluster_toml());
        testbed
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    fn next_serial(&self) -> u32 {
        self.serial.replace(self.serial.get() + 1)
    }

    /// Updates the projected volume as the kubelet does: it writes a new directory and swaps the symlink `..data`.
    pub fn configure(&self, cluster_toml: &str) {
        self.write("cluster.toml", &format!("{cluster_toml}[timeouts]\nrequest_timeout_ms = 50000\n"));
        let (volume, version) = (self.path("root/etc/electrode"), format!("..{}", self.next_serial()));
        fs::create_dir(volume.join(&version)).unwrap();
        for name in ["cluster.toml", "keys.toml", "clients.toml", "passwords", "tls.crt", "tls.key"] {
            let file = volume.join(&version).join(name);
            fs::copy(self.path(name), &file).unwrap();
            chown_to_fs_group(&file, u32::from_str_radix(manifest::value("defaultMode"), 8).unwrap());
            if !volume.join(name).is_symlink() {
                symlink(format!("..data/{name}"), volume.join(name)).unwrap();
            }
        }
        symlink(version, volume.join("..data_tmp")).unwrap();
        fs::rename(volume.join("..data_tmp"), volume.join("..data")).unwrap();
    }

    /// Replaces all DNS records. Each pair maps a pod ID to the index of a virtual host.
    pub fn set_dns_records(&self, records: &[(usize, usize)]) {
        self.write("hosts", &self.hosts_file(records));
        fs::rename(self.path("hosts"), self.path("root/etc/hosts")).unwrap();
    }

    /// Gives the pod with this volume its own DNS records, whatever [`Self::set_dns_records`] has set. The first call must
    /// precede the pod's start.
    pub fn set_own_dns_records(&self, volume: &str, records: &[(usize, usize)]) {
        self.write(&format!("{volume}.hosts"), &self.hosts_file(records));
    }

    /// Sends all lookups to a name server that never responds, for as long as the result exists.
    pub fn silence_dns(&self) -> UdpSocket {
        let host = self.fabric.host(5);
        self.set_dns_records(&[]);
        self.write("root/etc/nsswitch.conf", "hosts: files dns\n");
        self.write(
            "root/etc/resolv.conf",
            &format!("nameserver {}\noptions timeout:30 attempts:5\n", host.addr()),
        );
        host.netns().run(|| UdpSocket::bind((host.addr(), 53))).unwrap().unwrap()
    }

    fn hosts_file(&self, records: &[(usize, usize)]) -> String {
        let service = manifest::value("serviceName");
        let line = |&(id, host)| format!("{} electrode-{id}.{service}", self.fabric.host(host).addr());
        records.iter().map(line).collect::<Vec<_>>().join("\n") + "\n"
    }

    pub fn lose_disk(&self, id: usize) {
        fs::remove_dir_all(self.path(&format!("electrode-{id}"))).unwrap();
    }

    pub fn has_state(&self, id: usize) -> bool {
        self.path(&format!("electrode-{id}/replica.json")).exists()
    }

    /// Appends the arguments that run `paxos-demo` as the manifest's user. Like a Kubernetes runtime, this
    /// grants no ambient capabilities.
    fn add_program(&self, command: &mut Command) {
        command.args([
            "setpriv",
            "--reuid",
            manifest::value("runAsUser"),
            "--regid",
            manifest::value("runAsGroup"),
        ]);
        command.args(["--groups", manifest::value("fsGroup"), "--bounding-set", &self.bounding_set]);
        command.args((manifest::value("allowPrivilegeEscalation") == "false").then_some("--no-new-privs"));
        command.args(["--inh-caps=-all", "/paxos-demo"]).stdin(Stdio::null());
    }

    pub fn start(&self, id: usize, host: usize) -> Pod<'_> {
        self.start_with_volume(id, host, &format!("electrode-{id}"))
    }

    pub fn start_with_volume(&self, id: usize, host: usize, volume: &str) -> Pod<'_> {
        let (name, host) = (format!("electrode-{id}"), self.fabric.host(host));
        fs::create_dir_all(self.path(volume).join("lost+found")).unwrap();
        chown_to_fs_group(&self.path(volume), 0o2775);
        let log = self.path(&format!("{volume}.{}.log", self.next_serial()));
        let mut command = host.netns().command("unshare");
        // File capabilities clear the parent-death signal. An outer PID namespace ends the pod if the test is killed.
        command.args(["--pid", "--kill-child", "unshare", "--pid", "--fork", "--mount", "--uts"]);
        self.add_program(command.args(["sh", "-ec", RUNTIME, "sh", &name, volume]));
        let file = File::create(&log).unwrap();
        command.args(&self.args).current_dir(self.dir.path()).stdout(file.try_clone().unwrap()).stderr(file);
        let runtime = KillOnDrop(command.spawn().unwrap());
        let pid = wait_for("the container", || children(children(runtime.0.id()).pop()?).pop());
        Pod { testbed: self, host, runtime, pid, log }
    }

    /// Adds or deletes (`action`) a route that drops the packets from one host to another.
    pub fn blackhole(&self, action: &str, from: usize, to: usize) {
        let to = self.fabric.host(to).addr().to_string();
        succeed(self.fabric.host(from).netns().command("ip").args(["route", action, "blackhole", &to]));
    }

    /// Starts a new group on the first three hosts, and writes to it.
    pub fn bootstrap(&self) -> [Pod<'_>; 3] {
        self.set_dns_records(&[(0, 0), (1, 1), (2, 2)]);
        let pods = [0, 1, 2].map(|id| self.start(id, id));
        (0..3).filter(|id| !self.has_state(*id)).for_each(|id| pods[id].mark_as_new());
        pods.iter().for_each(Pod::await_ready);
        assert_eq!(pods[1].redis().call(&["SET", "key", "value"]), "+OK");
        pods
    }
}

pub struct Pod<'a> {
    testbed: &'a Testbed,
    host: &'a Host,
    runtime: KillOnDrop,
    pub pid: u32,
    log: PathBuf,
}

impl Pod<'_> {
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    pub fn await_log(&self, text: &str) {
        wait_until(text, || self.log().contains(text));
    }

    pub fn connect(&self, port: u16) -> Option<TcpStream> {
        let host = self.host;
        host.netns().run(|| TcpStream::connect((host.addr(), port))).unwrap().ok()
    }

    pub fn get(&self, (path, port): (&str, u16)) -> String {
        let (mut stream, mut response) =
            (wait_for("the metrics listener", || self.connect(port)), String::new());
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        write!(stream, "GET {path} HTTP/1.0\r\n\r\n").unwrap();
        stream.read_to_string(&mut response).unwrap();
        response
    }

    pub fn passes_probe(&self, probe: &str) -> bool {
        self.get(manifest::probe(probe)).starts_with("HTTP/1.0 200")
    }

    /// The sum of the metrics that have this label value.
    pub fn sum_metrics(&self, label: &str) -> u64 {
        let metrics = self.get(("/metrics", manifest::port("metrics")));
        let lines = metrics.lines().filter(|line| line.contains(&format!("\"{label}\"")));
        lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() as u64).sum()
    }

    pub fn safe_to_stop(&self) -> String {
        self.get(("/safe-to-stop", manifest::port("metrics")))
    }

    pub fn await_ready(&self) {
        wait_until("readiness", || self.passes_probe("readiness"));
    }

    /// Waits until the pod is alive, but not ready for this reason.
    pub fn await_not_ready(&self, reason: &str) {
        wait_until(reason, || self.get(manifest::probe("readiness")).contains(reason));
        assert!(self.passes_probe("liveness") && !self.passes_probe("readiness"));
    }

    pub fn redis(&self) -> Redis {
        let address = LOCAL_REDIS.parse().unwrap();
        let mut redis = self.host.netns().run(|| Redis::connect(address)).unwrap();
        let password = fs::read_to_string(self.testbed.path("passwords")).unwrap();
        assert_eq!(redis.call(&["AUTH", password.trim()]), "+OK");
        redis
    }

    /// Waits until the pod is ready, and asserts that it returns the value that [`Testbed::bootstrap`] wrote.
    pub fn assert_serves(&self) {
        self.await_ready();
        assert_eq!(self.redis().call(&["GET", "key"]), "value");
    }

    /// Like `kubectl exec POD -- paxos-demo ARGUMENTS`.
    pub fn try_exec(&self, arguments: &str) -> Result<String, String> {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.pid.to_string(), "--mount", "--net", "--pid", "--root", "--wd"]);
        self.testbed.add_program(&mut command);
        let output = command.args(arguments.split(' ')).output().unwrap();
        into_result(output)
    }

    /// Retries [`Self::try_exec`] until it succeeds, because on a busy machine the command can time out.
    pub fn exec(&self, arguments: &str) -> String {
        wait_for(arguments, || self.try_exec(arguments).inspect_err(|error| eprint!("{error}")).ok())
    }

    pub fn mark_as_new(&self) {
        // The runtime has set the container up once the replica responds.
        assert!(self.passes_probe("liveness"));
        self.try_exec("bootstrap --data-dir /var/lib/electrode").unwrap();
    }

    /// Sends a command to the manifest's Redis port from another host, and returns what `redis-cli` prints.
    pub fn remote_redis(&self, options: &str) -> String {
        let mut client = self.testbed.fabric.host(5).netns().command("redis-cli");
        client.args(["-h", &self.host.addr().to_string(), "-p", &manifest::port("redis").to_string()]);
        all_output(&client.args(options.split(' ')).current_dir(self.testbed.dir.path()).output().unwrap())
    }

    pub fn has_exited(&mut self) -> bool {
        self.runtime.0.try_wait().unwrap().inspect(|status| assert!(status.success(), "{status}")).is_some()
    }

    pub fn terminate(mut self) {
        signal(self.pid, libc::SIGTERM);
        wait_until("the pod to exit", || self.has_exited());
    }
}

impl Drop for Pod<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}:\n{}", self.log.display(), self.log());
        } else if !self.has_exited() {
            signal(self.pid, libc::SIGKILL);
            self.runtime.0.wait().unwrap();
        }
    }
}
