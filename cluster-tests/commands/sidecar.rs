//! Tests of `kes access grant --sidecar` and `kes sidecar`.

use super::new_cluster::NewCluster;
use crate::harness::machine::proxy::{LinkMode, Network};
use crate::harness::rng::Rng;
use crate::harness::server::{Server, free_port};

const GRANT: &str = "kes access grant minio --keys 'minio*' --preset object-store";

/// Start of a script whose commands connect as MinIO does.
const AS_MINIO: &str =
    "unset KES_SERVER KES_API_KEY; . copy/env; KES_CA_FILE=$MINIO_KMS_KES_CAPATH";

/// Grants access with the further `flags`, and runs a sidecar in a copy of the directory.
fn start_sidecar(cluster: &NewCluster, flags: &str) -> Server {
    let port = free_port();
    cluster.succeeds(&format!(
        "{GRANT} --sidecar-port {port} {flags}; cp -r minio-access copy"
    ));

    let args = ["sidecar", "copy"].map(str::to_owned);
    Server::try_start(&cluster.run, port, &args).expect("a sidecar")
}

#[test]
fn a_sidecar_serves_only_its_application_with_that_identity() {
    let (cluster, _server) = NewCluster::running();
    let sidecar = start_sidecar(&cluster, "");

    cluster.succeeds(&format!("{AS_MINIO}; kes key create minio-a; kes key dek minio-a; kes key hmac minio-a a; kes key ls; kes status --wait"));
    cluster.succeeds("kes key info minio-a | grep $(kes identity of copy/apikey)");
    assert!(!cluster.output("kes diagnose --json").contains("denied"));
    assert!(
        !sidecar.stderr().contains("level=ERROR"),
        "{}",
        sidecar.stderr()
    );

    cluster.fails(
        &format!("{AS_MINIO}; kes key rm minio-a"),
        "failed to delete key",
    );
    let as_admin = format!("kes key dek --server {} minio-a", sidecar.address());
    cluster.fails(&as_admin, "certificate");
    cluster.fails(
        &format!("KES_CA_FILE=copy/sidecar.crt {as_admin}"),
        "not authorized",
    );

    cluster.succeeds("kes sidecar --check copy; kes access revoke minio");
    cluster.fails("kes sidecar --check copy", "access denied");
}

#[test]
fn a_grant_gains_keeps_and_loses_its_sidecar() {
    let (cluster, _server) = NewCluster::running();
    let files = || cluster.succeeds("cat minio-access/*");
    let grant = |flags| cluster.succeeds(&format!("kes access grant minio {flags} 2>&1"));
    cluster.succeeds(GRANT);
    let direct = files();
    cluster.fails("kes sidecar minio-access", "has no sidecar.yml");

    assert!(!grant("--sidecar --sidecar-port 7000").contains("WARNING"));
    cluster
        .succeeds("grep -x MINIO_KMS_KES_ENDPOINT=https://127.0.0.1:7000 minio-access/service.env");
    cluster.succeeds("echo 'log: { audit: on }' >>minio-access/sidecar.yml");
    let with_sidecar = files();
    assert!(grant("").contains("Nothing has changed"));
    assert!(grant("--server $KES_SERVER,127.0.0.1:1").contains("added the server"));
    assert!(grant("").contains("WARNING: dropped the server https://127.0.0.1:1:"));
    cluster.fails(
        "kes access grant minio --preset encrypt --force",
        "--no-sidecar",
    );
    assert_eq!(files(), with_sidecar);

    grant("--out replacement");
    cluster.succeeds("grep :7000 replacement/service.env; kes sidecar --check replacement");
    let insecure = cluster.output("unset KES_CA_FILE; kes access grant minio -k");
    assert!(
        insecure.contains("WARNING: changed which certificates"),
        "{insecure}"
    );

    assert!(!grant("--no-sidecar").contains("WARNING"));
    assert_eq!(files(), direct);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_requests_to_distant_servers_are_not_hedged() {
    let (cluster, server) = NewCluster::running();
    let network = Network::start(&[server.port; 3], &mut Rng::new(1));
    network.set_all(LinkMode::Slowest);
    let servers = [0, 1, 2].map(|to| format!("127.0.0.1:{}", network.port(0, to)));
    let _sidecar = start_sidecar(&cluster, &format!("--server {}", servers.join(",")));
    cluster.succeeds("kes key create minio-default");

    let curl =
        "cd copy; . ./env; curl -fsS --cacert sidecar.crt --cert client.crt --key client.key";
    let keys = cluster.succeeds(&format!(
        "{curl} --parallel -d {{}} $MINIO_KMS_KES_ENDPOINT/v1/key/generate/minio-default?[1-500]"
    ));
    assert_eq!(keys.matches("ciphertext").count(), 500);

    let hedges = cluster.succeeds(&format!(
        "{curl} $MINIO_KMS_KES_ENDPOINT/v1/metrics | sed -n 's/^kes_keystore_hedges_total //p'"
    ));
    assert!(
        hedges.trim().parse::<u32>().expect("a number") < 5,
        "{hedges}"
    );
}
