//! Tests root keys that a hardware security module unwraps, using SoftHSM. `KES_TEST_SOFTHSM` is the path of its
//! library.

use std::process::Command;
use std::sync::Arc;

use serde_json::Value;

use crate::harness::cluster::{Cluster, Node};
use crate::harness::prerequisite::required_path;
use crate::harness::server::{TestDirectory, output_within};
use crate::harness::wait::WAIT_TIMEOUT;
use crate::keys::rotation::{assert_decrypts, encrypt, send_ok};
use crate::root_keys::auto_unseal::{PLAIN_ROOT_KEY, has_root_key};

/// A SoftHSM token that holds an AES key.
pub(crate) struct SoftHsm {
    module: String,
    run: Arc<TestDirectory>,
}

impl SoftHsm {
    pub(crate) fn start() -> Self {
        let module = required_path("KES_TEST_SOFTHSM");
        let run = TestDirectory::new();
        std::fs::create_dir(run.path("tokens")).expect("a directory");
        let tokens = run.path("tokens").display().to_string();
        run.write(
            "softhsm2.conf",
            format!("directories.tokendir = {tokens}\nlog.level = ERROR\n"),
        );
        run.write("aes.key", [0x5a; 32]);
        let hsm = Self { module, run };
        hsm.run_tool(&[
            "--init-token",
            "--free",
            "--label",
            "kes",
            "--so-pin",
            "12345678",
        ]);
        let import = [
            "--import", "aes.key", "--aes", "--token", "kes", "--label", "root", "--id", "A1",
        ];
        hsm.run_tool(&import);
        hsm
    }

    fn config(&self) -> String {
        self.run.path("softhsm2.conf").display().to_string()
    }

    fn run_tool(&self, args: &[&str]) {
        let mut tool = Command::new("softhsm2-util");
        tool.args(args).args(["--pin", "123456"]);
        tool.current_dir(self.run.dir())
            .env("SOFTHSM2_CONF", self.config());
        let done = output_within(&mut tool, WAIT_TIMEOUT);
        assert!(done.status.success(), "{done:?}");
    }

    /// Returns the environment variable that processes need to use the token.
    pub(crate) fn variable(&self) -> (&'static str, String) {
        ("SOFTHSM2_CONF", self.config())
    }

    /// Simulates unplugging the token (`true`) or plugging it back in (`false`).
    pub(crate) fn set_unplugged(&self, is_away: bool) {
        let (here, away) = (self.run.path("tokens"), self.run.path("away"));
        let (from, to) = if is_away { (here, away) } else { (away, here) };
        std::fs::rename(from, to).expect("rename");
    }

    /// Returns the `pkcs11` settings for the token, with `pin`.
    pub(crate) fn settings(&self, pin: &str) -> String {
        let module = &self.module;
        format!("pkcs11: {{ module: {module}, token: kes, pin: '{pin}', key: root }}")
    }

    /// Configures `node` to unseal with the token, using `pin`.
    fn configure_unseal(&self, node: &mut Node, pin: &str) {
        let (name, value) = self.variable();
        node.run.set_variable(name, &value);
        let settings = self.settings(pin);
        node.replace_in_config(
            PLAIN_ROOT_KEY,
            &format!("{PLAIN_ROOT_KEY}    unseal:\n      hsm: {{ {settings} }}\n"),
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs SoftHSM (KES_TEST_SOFTHSM)"]
async fn an_hsm_unwraps_the_root_key() {
    let hsm = SoftHsm::start();
    let mut cluster = Cluster::prepare(1);
    let node = &mut cluster.nodes[0];
    hsm.configure_unseal(node, "123456");
    let wrapped = node.wrapped_root_key("wrap", "hsm");
    node.run.write("root.key", &wrapped);
    cluster.start_all();
    cluster.until_all_ready().await;
    let dial = cluster.nodes[0].dial();
    send_ok(&dial, "PUT", "/v1/key/create/k", &Value::Null).await;
    let ciphertext = encrypt(&dial, "k").await;
    cluster.nodes[0].kill();
    cluster.start_all();
    cluster.until_all_ready().await;
    assert_decrypts(&dial, "k", &ciphertext).await;
    assert!(!has_root_key(&cluster.nodes[0], &cluster.root_key));
}

/// Many tokens lock permanently after three wrong PINs.
#[test]
#[ignore = "needs SoftHSM (KES_TEST_SOFTHSM)"]
fn a_wrong_pin_is_sent_once() {
    let hsm = SoftHsm::start();
    let mut cluster = Cluster::prepare(1);
    let node = &mut cluster.nodes[0];
    hsm.configure_unseal(node, "654321");
    let refused = node.try_root_key("wrap", "hsm");
    let told = String::from_utf8_lossy(&refused.stderr);
    assert!(told.contains("rejected the PIN"), "{told}");
}

#[test]
#[ignore = "needs SoftHSM (KES_TEST_SOFTHSM)"]
fn a_module_that_cannot_read_its_tokens_names_the_likely_cause() {
    let hsm = SoftHsm::start();
    let mut cluster = Cluster::prepare(1);
    let node = &mut cluster.nodes[0];
    hsm.configure_unseal(node, "123456");
    hsm.set_unplugged(true);
    let refused = node.try_root_key("wrap", "hsm");
    let error = String::from_utf8_lossy(&refused.stderr);
    assert!(
        error.contains("this user can read its configuration"),
        "{error}"
    );
}
