//! Runs a container with bubblewrap. Its command is process 1 of a namespace, so all its processes end together.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Result, ensure};
use deployment::{Signal, kill};
use pg_quorum_tests::kubernetes::{list, resolver_configuration, text};
use serde_json::Value;

use super::environment::{Environment, expand};
use super::image;
use super::pod::Pod;

/// The user and group of the images.
const IMAGE_USER: u64 = 999;
/// The size of `/dev/shm` under containerd.
const SHARED_MEMORY_BYTES: &str = "67108864";

/// Killed on drop.
pub struct Container {
    /// The command's process. `None` if it has ended immediately.
    pub pid: Option<u32>,
    bubblewrap: Child,
    environment: Environment,
    /// The start of a command line that drops all privileges.
    setpriv: Vec<String>,
}

impl Container {
    pub fn start(pod: &Pod<'_>, spec: &Value) -> Result<Container> {
        ensure!(
            spec["command"].is_array(),
            "a container without a command is unsupported"
        );
        let (environment, setpriv) = (pod.environment(spec)?, setpriv(pod, spec));
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", pod.network));
        command.args([
            "bwrap",
            "--unshare-pid",
            "--as-pid-1",
            "--unshare-ipc",
            "--unshare-uts",
            "--new-session",
        ]);
        command.args([
            "--hostname",
            &pod.name,
            "--chdir",
            spec["workingDir"].as_str().unwrap_or("/"),
        ]);
        add_mounts(&mut command, pod, spec)?;
        let words = list(&spec["command"]).iter().chain(list(&spec["args"]));
        command
            .args(&setpriv)
            .args(words.map(|word| expand(text(word), &environment)));
        let log = File::options()
            .create(true)
            .append(true)
            .open(pod.kubelet.log(&pod.object))?;
        command
            .env_clear()
            .envs(&environment)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        let mut container = Container {
            pid: None,
            bubblewrap: command.spawn()?,
            environment,
            setpriv,
        };
        while container.pid.is_none() && container.exit_code().is_none() {
            std::thread::sleep(Duration::from_millis(20));
            container.pid = deployment::descendants(container.bubblewrap.id())
                .first()
                .copied();
        }
        Ok(container)
    }

    pub fn exit_code(&mut self) -> Option<i32> {
        let status = self.bubblewrap.try_wait().expect("wait for a child")?;
        Some(status.code().unwrap_or(128))
    }

    pub fn signal(&mut self, signal: Signal) {
        if let (Some(pid), None) = (self.pid, self.exit_code()) {
            kill(pid, signal);
        }
    }

    /// Runs another command in the container, and returns whether it has succeeded.
    pub fn execute(&self, words: &Value, timeout: Duration) -> bool {
        let Some(pid) = self.pid else { return false };
        let mut command = Command::new("timeout");
        command
            .arg(timeout.as_secs().to_string())
            .args(["nsenter", "--all", &format!("--target={pid}")]);
        command.args(&self.setpriv).args(list(words).iter().map(text));
        deployment::capture(command.env_clear().envs(&self.environment)).is_ok()
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        self.bubblewrap.wait().expect("wait for a child");
    }
}

fn setpriv(pod: &Pod<'_>, spec: &Value) -> Vec<String> {
    let [user, group] = ["runAsUser", "runAsGroup"].map(|field| {
        let stated = [spec, &pod.object["spec"]]
            .iter()
            .find_map(|level| level["securityContext"][field].as_u64());
        stated.unwrap_or(IMAGE_USER)
    });
    let groups = pod.group().map_or(group, u64::from);
    let line = format!(
        "setpriv --reuid={user} --regid={group} --groups={groups} --inh-caps=-all --bounding-set=-all --"
    );
    line.split(' ').map(str::to_owned).collect()
}

fn add_mounts(command: &mut Command, pod: &Pod<'_>, spec: &Value) -> Result<()> {
    command.args(["--proc", "/proc", "--dev", "/dev", "--symlink", "usr/bin", "/bin"]);
    command.args([
        "--dir",
        "/run",
        "--dir",
        "/var",
        "--symlink",
        "../run",
        "/var/run",
    ]);
    command.args(["--perms", "1777", "--dir", "/tmp"]);
    command.args([
        "--perms",
        "1777",
        "--size",
        SHARED_MEMORY_BYTES,
        "--tmpfs",
        "/dev/shm",
    ]);
    let mut bind = |flag: &str, source: &Path, target: &str| {
        // The parents that a mount creates by itself are only for root.
        let parent = Path::new(target).parent().unwrap_or(Path::new("/"));
        command.arg("--dir").arg(parent).arg(flag).arg(source).arg(target);
    };
    for (source, target) in image::mounts(text(&spec["image"]))? {
        bind("--ro-bind", &source, &target);
    }
    for (name, content) in [
        ("hosts", hosts(pod)),
        ("resolv.conf", resolver_configuration(&pod.namespace)),
    ] {
        fs::write(pod.directory.join(name), content)?;
        bind("--ro-bind", &pod.directory.join(name), &format!("/etc/{name}"));
    }
    File::create(pod.termination_log())?.set_permissions(fs::Permissions::from_mode(0o666))?;
    bind(
        "--bind",
        &pod.termination_log(),
        text(&spec["terminationMessagePath"]),
    );
    let mut mounts = Vec::from_iter(list(&spec["volumeMounts"]));
    mounts.sort_by_key(|mount| text(&mount["mountPath"]));
    for mount in mounts {
        ensure!(mount["subPath"].is_null(), "subPath is unsupported");
        let volume = &pod.volumes[text(&mount["name"])];
        let is_read_only = mount["readOnly"] == true || volume.files.is_some();
        bind(
            if is_read_only { "--ro-bind" } else { "--bind" },
            &volume.path,
            text(&mount["mountPath"]),
        );
    }
    if spec["securityContext"]["readOnlyRootFilesystem"] == true {
        command.args(["--remount-ro", "/"]);
    }
    Ok(())
}

fn hosts(pod: &Pod<'_>) -> String {
    let Pod {
        address,
        name,
        namespace,
        ..
    } = pod;
    let subdomain = pod.object["spec"]["subdomain"].as_str();
    let full_name = subdomain.map(|subdomain| format!("{name}.{subdomain}.{namespace}.svc.cluster.local"));
    format!(
        "127.0.0.1 localhost\n{address} {} {name}\n",
        full_name.unwrap_or_default()
    )
}
