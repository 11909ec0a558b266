//! Plays random sequences of grants, revocations, policy changes and edits of MinIO's files. After each command, the
//! variables that MinIO reads must be intact, or the command must have said what has changed.

use std::collections::BTreeMap;

use crate::commands::new_cluster::NewCluster;
use crate::harness::random::rng::Rng;
use crate::harness::random::seed::fault_seed;
use crate::harness::server::output_within;
use crate::harness::wait::WAIT_TIMEOUT;

const GAMES: usize = 4;
const STEPS: usize = 15;

const FILES: [&str; 3] = ["env", "service.env", "tenant.env"];
const DEFAULT_KEY: &str = "MINIO_KMS_KES_KEY_NAME";
const ENDPOINT: &str = "MINIO_KMS_KES_ENDPOINT";

/// Variables whose values follow the options of a grant. They only have to exist.
const CONNECTION: [&str; 3] = [ENDPOINT, "MINIO_KMS_KES_CAPATH", "MINIO_KMS_KES_API_KEY"];

const OPTIONS: [&str; 11] = [
    "--sidecar",
    "--no-sidecar",
    "--service-dir /etc/minio",
    "--endpoints kes.example.org:7373",
    "--endpoints ''",
    "--default-key minio-default",
    "--default-key minio-2027",
    "--keys 'minio*' --force",
    "--keys 'minio*,archive*' --force",
    "--keys 'archive*,minio*' --preset object-store --force",
    "--reuse",
];

/// Changes to `$file` that users make. `$n` is the number of the step.
const EDITS: [&str; 8] = [
    "echo export MINIO_KMS_AUTO_ENCRYPTION=on >>$file",
    r#"echo "  MINIO_OWN_$n='a b' # indented" >>$file"#,
    "echo export NO_PROXY=host$n >>$file",
    r#"sed -i "1i export MINIO_FIRST_$n=on" $file"#,
    "sed -i /KEY_NAME=/s/minio-default/minio-2027/ $file",
    "sed -i /KEY_NAME=/s/minio-2027/minio-default/ $file",
    "sed -i 's/^MINIO_/export &/' $file",
    r"{ printf '\xff\xfe'; iconv -t UTF-16LE $file; } >wide; mv wide $file",
];

/// Changes to a list of rules, as `sed` scripts.
const RULE_EDITS: [&str; 4] = [
    "1i /v1/key/delete/minio*",
    "/create/d",
    "/status/d",
    "/list.minio/d",
];

/// Converts `$file` to UTF-8.
const DECODE: &str = r#"[ "$(head -c 2 $file | od -An -tx1)" != ' ff fe' ] ||
    { iconv -f UTF-16 -t UTF-8 $file >narrow; mv narrow $file; }"#;

/// The variables of each of the [`FILES`], as a shell reads them.
type Variables = [BTreeMap<String, String>; 3];

struct Game<'a> {
    cluster: &'a NewCluster,
    rng: Rng,
    /// The scripts so far, for the message of a failure.
    history: String,
}

impl Game<'_> {
    /// Runs `script`. Returns whether it has succeeded, and all that it has printed.
    fn run(&mut self, script: &str) -> (bool, String) {
        let output = output_within(&mut self.cluster.shell(script), WAIT_TIMEOUT);
        let printed =
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        self.history += &format!("$ {script}\n");
        (output.status.success(), printed)
    }

    fn variables(&self) -> Variables {
        FILES.map(|name| {
            let listed = self.cluster.succeeds(&format!(
                "file=copy; cat minio-access/{name} >copy || :; {DECODE}
                sed -i 's/^kes_directory=.*/kes_directory=minio-access/' copy
                env -i bash -ac '. ./copy; env'"
            ));
            listed
                .lines()
                .filter_map(|line| line.split_once('='))
                .filter(|(name, _)| name.starts_with("MINIO_") || *name == "NO_PROXY")
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect()
        })
    }

    fn edit_file(&mut self, step: usize) {
        let (file, edit) = (self.rng.pick(&FILES), self.rng.pick(&EDITS));
        let script = format!("file=minio-access/{file}; n={step}");
        self.cluster
            .succeeds(&format!("{script}; {DECODE}; {edit}"));
        self.history += &format!("$ {script}; {edit}\n");
    }

    fn edit_policy(&mut self) {
        let edit = self.rng.pick(&RULE_EDITS);
        let (exists, _) = self.run(r#"kes policy show --json minio | grep -o '/v1/[^"]*' >before"#);
        if !exists {
            return;
        }

        let (_, printed) = self.run(&format!(
            r#"sed '{edit}' before >after; echo "{{\"allow\": [$(sed 's/.*/"&"/' after | paste -sd,)]}}" | kes policy create --force minio -"#
        ));
        for rule in self
            .cluster
            .succeeds("grep -vxFf after before || :")
            .lines()
        {
            assert!(printed.contains(rule), "{}{printed}", self.history);
        }
    }

    /// Repeats the grant, or replaces the API key, with or without the former directory at hand.
    fn grant(&mut self) {
        let mut options = (0..self.rng.below(3))
            .map(|_| *self.rng.pick(&OPTIONS))
            .collect::<Vec<_>>();
        options.dedup_by_key(|option| option.split(' ').next());
        let grant = format!("kes access grant minio {}", options.join(" "));
        let replace = "rm -r minio-access; mv new minio-access";
        let script = match self.rng.below(4) {
            0 => format!("{grant} --out new; {replace}"),
            1 => format!("mkdir -p elsewhere; (cd elsewhere; {grant} --out ../new); {replace}"),
            _ => grant,
        };

        // With neither a policy nor the directory, nothing is left of the former grant that the command could know.
        let is_first_grant = script.contains("elsewhere") && !self.run("kes policy show minio").0;

        let before = self.variables();
        let (has_succeeded, printed) = self.run(&script);
        let after = self.variables();
        self.history += &printed;
        if has_succeeded {
            self.check(&before, &after, &printed, is_first_grant);
        } else {
            assert!(before == after, "{}", self.history);
        }

        if !after[0].contains_key(ENDPOINT) {
            self.cluster
                .succeeds("kes access grant minio --keys 'minio*' --preset object-store --force");
        }
    }

    fn check(&self, before: &Variables, after: &Variables, printed: &str, is_first_grant: bool) {
        if printed.contains("not for MinIO") {
            let had_preset = printed.contains("/v1/key/hmac/");
            return assert!(!had_preset, "{}", self.history);
        }

        let lacks_settings = is_first_grant || printed.contains("lack its settings");
        for ((file, before), after) in FILES.iter().zip(before).zip(after) {
            for (name, old) in before {
                let is_intact = match name.as_str() {
                    name if CONNECTION.contains(&name) => after.contains_key(name),
                    _ => after.get(name) == Some(old),
                };
                let is_reported = match name.as_str() {
                    DEFAULT_KEY => {
                        printed.contains(&format!("from '{old}'")) || printed.contains(name)
                    }
                    _ => printed.contains(name),
                };
                assert!(
                    is_intact || is_reported || (lacks_settings && !CONNECTION.contains(&&**name)),
                    "{file} has lost {name}={old}:\n{}",
                    self.history
                );
            }
        }

        let [shell, service, tenant] = after;
        let mut for_tenant = service.clone();
        for_tenant.remove("NO_PROXY");
        assert!(*tenant == for_tenant, "tenant.env:\n{}", self.history);
        assert_eq!(shell[DEFAULT_KEY], service[DEFAULT_KEY], "{}", self.history);

        let former = &before[1][DEFAULT_KEY];
        if *former != service[DEFAULT_KEY] && !lacks_settings {
            let key = self
                .cluster
                .succeeds(&format!("kes key info --json {former}"));
            assert!(key.contains("deletion_protected"), "{}", self.history);
        }
    }

    fn play(&mut self) {
        let keys = self.rng.pick(&["minio*", "minio*,archive*"]);
        let (is_granted, printed) = self.run(&format!(
            "kes access revoke minio; rm -rf minio-access
            for key in minio-default minio-2027 archive-default; do kes key edit --deletion-allowed true $key; done
            kes access grant minio --keys '{keys}' --preset object-store"
        ));
        assert!(is_granted, "{printed}");

        for step in 0..STEPS {
            match self.rng.below(12) {
                0 => assert!(self.run("kes access revoke minio").0),
                1 | 2 => self.edit_policy(),
                3..7 => self.edit_file(step),
                _ => self.grant(),
            }
        }
    }
}

#[test]
fn random_grants_lose_nothing_silently() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds("kes key create minio-default minio-2027 archive-default");

    let mut rng = Rng::new(fault_seed());
    for _ in 0..GAMES {
        let mut game = Game {
            cluster: &cluster,
            rng: rng.fork(),
            history: String::new(),
        };
        game.play();
    }
}
