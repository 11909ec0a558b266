//! Follows the manual for three nodes whose root key opens with key shares, and with either of two OpenBao servers.

use keswick_test_services::bao::Bao;
use serde_json::json;

use super::reader::{Manual, Reader};
use crate::harness::server::{TestDirectory, free_port};

const SERVICES: &str = "deploy/auto-unseal.md";
const SHARES: &str = "deploy/key-shares.md";
const SPLIT: &str =
    "kes cluster root-key split --shares 5 --threshold 3 --config /etc/kes/config.yml";

struct Site<'a> {
    reader: Reader<'a>,
    /// Each OpenBao with its settings, in which `KEY` stands for the name of the transit key.
    services: [(Bao, String); 2],
    /// Enough shares of the current root key, one per line.
    shares: String,
}

pub(super) fn follow(manual: &Manual) {
    let mut site = Site::set_up(manual);

    site.services[0]
        .0
        .put("transit/keys/frankfurt/rotate", &json!({}));
    site.reader
        .run_block(SERVICES, "kes cluster root-key wrap --config");
    site.install("again.key");
    site.services[0].0.put(
        "transit/keys/frankfurt/config",
        &json!({ "min_decryption_version": 2 }),
    );
    site.start_with_each_way();

    site.split(SHARES, "--out new.key");
    site.rotate();
    site.start_with_each_way();

    site.add_service(0, "ireland");
    site.until_diagnosed("service 'ireland' did not wrap");
    site.split(SERVICES, "--service");
    site.rotate();
    site.reader
        .assert_works("sed -i '/^      frankfurt:/d' kes-cluster/*/config.yml; kes reload");
    site.start_with_each_way();

    site.reader.stop_servers();
    site.reader.assert_works(
        "check='kes backup --check after.snapshot --from kes-cluster'
        if $check; then exit 1; fi; $check --config kes-cluster/node1/config.yml",
    );
    site.reader.assert_works("mkdir kept; mv kes-cluster kept");
    site.reader
        .places
        .extend(super::cluster::kept_places("after.snapshot"));
    site.reader
        .run_block("operate/restore.md", "kes init --from kept");
    site.start();
    site.reader.assert_works("kes cluster status --wait; kes cluster snapshot restore after.snapshot; kes cluster status --wait");
    site.start_with_each_way();
}

fn openbao() -> (Bao, String) {
    let bao = Bao::start(&TestDirectory::new());
    bao.put("sys/mounts/transit", &json!({ "type": "transit" }));
    let (id, secret) = bao.app_role(
        r#"path "transit/*" { capabilities = ["update"] }"#,
        &json!({ "token_policies": "kes" }),
    );
    let url = bao.url();
    (
        bao,
        format!(
            "{{ vault: {{ endpoint: \"{url}\", approle: {{ id: {id}, secret: {secret} }}, transit: {{ key: KEY }} }} }}"
        ),
    )
}

impl<'a> Site<'a> {
    fn set_up(manual: &'a Manual) -> Self {
        let mut site = Self {
            reader: Reader::new(manual),
            services: [openbao(), openbao()],
            shares: String::new(),
        };
        site.reader
            .places
            .push(("/etc/kes/".to_owned(), "kes-cluster/node1/".to_owned()));

        let ports = [7373, 7374, 7383, 7384, 7393, 7394]
            .map(|port| format!("s/:{port}\\b/:{}/;", free_port()))
            .concat();
        site.reader.assert_works(&format!(
            "kes init --nodes 3; sed -i '{ports} s/^  root_key:/&\\n    unseal:/' kes-cluster/*/config.yml kes-cluster/admin.env
             . kes-cluster/admin.env"
        ));

        site.add_service(0, "frankfurt");
        site.add_service(1, "office");
        site.split(SHARES, "--out root.key");
        site.reader
            .assert_works("tee kes-cluster/*/root.key <root.key");

        site.start();
        site.reader
            .assert_works("kes cluster status --wait; kes key create my-key");
        site
    }

    fn add_service(&self, index: usize, name: &str) {
        let (bao, settings) = &self.services[index];
        bao.put(&format!("transit/keys/{name}"), &json!({}));
        let settings = settings.replace("KEY", name);
        self.reader.assert_works(&format!(
            "sed -i 's|^    unseal:|&\\n      {name}: {settings}|' kes-cluster/*/config.yml"
        ));
    }

    fn split(&mut self, page: &str, flags: &str) {
        let printed = self.reader.run_block(page, &format!("{SPLIT} {flags}"));
        self.shares = printed.lines().take(3).collect::<Vec<_>>().join("\n");
    }

    /// Makes the lines of `files` the root key file of each node.
    fn install(&self, files: &str) {
        self.reader.assert_works(&format!(
            "cat {files} | tee kes-cluster/*/root.key >/dev/null; kes reload"
        ));
    }

    fn until_diagnosed(&self, text: &str) {
        self.reader.assert_works(&format!(
            "until [[ $(kes diagnose) == *\"{text}\"* ]]; do sleep 0.1; done"
        ));
    }

    /// Rotates to `new.key`, and checks that the diagnosis names each next step, and that an older snapshot still opens.
    fn rotate(&self) {
        self.reader.assert_works("cp kes-cluster/node1/root.key old.key; kes cluster snapshot save --force before.snapshot");
        self.install("old.key new.key");
        self.until_diagnosed("step 3 of");
        self.install("new.key old.key");
        self.until_diagnosed("run 'kes cluster root-key rotate");
        self.reader.assert_works(
            "rm -f after.snapshot; kes cluster root-key rotate --save after.snapshot",
        );
        self.until_diagnosed("step 6 of");
        self.install("new.key");
        self.reader.assert_works("rm new.key; kes cluster snapshot show --config kes-cluster/node1/config.yml --key old.key before.snapshot");
    }

    fn start(&mut self) {
        for node in 1..=3 {
            self.reader
                .start_server(&format!("kes-cluster/node{node}/config.yml"));
        }
    }

    /// Stops the cluster three times, and starts it with only the shares, and with only one of the services.
    fn start_with_each_way(&mut self) {
        for available in [None, Some(0), Some(1)] {
            self.reader.stop_servers();
            let failing = (0..2).filter(|index| available != Some(*index));
            failing
                .clone()
                .for_each(|index| self.services[index].0.seal());
            self.start();
            if available.is_none() {
                self.until_diagnosed("0 of 3 key shares");
                self.reader.assert_works(&format!(
                    "until kes cluster unseal <<<'{}'; do sleep 0.1; done",
                    self.shares
                ));
            }

            // A member counts as healthy a moment before it opens its port for clients.
            self.reader.until_servers_run();
            self.reader
                .assert_works("kes cluster status --wait; kes key dek my-key");
            failing.for_each(|index| self.services[index].0.unseal());
        }
    }
}
