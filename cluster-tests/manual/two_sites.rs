//! Follows the page on two sites, from `kes init` through a takeover to the switch back.

use super::reader::{Manual, Reader};
use crate::harness::ports::free_ports;

const PAGE: &str = "deploy/two-sites.md";

fn config(node: usize) -> String {
    format!("kes-cluster/node{node}/config.yml")
}

/// Runs the block that begins with `start` for `node`, and starts that node when the command asks for it. Returns the output.
fn run_and_start(reader: &mut Reader<'_>, start: &str, node: usize) -> String {
    let block = reader
        .manual
        .block(PAGE, start)
        .replace("--host node4.example.org node4", &format!("node{node}"));
    let block = reader.apply_replacements(&block.replace("/etc/kes/config.yml", &config(node)));
    reader.assert_works(&format!(": >printed; ({} && echo succeeded; echo ended) >printed 2>&1 &\nuntil grep -q 'Start\\|^ended' printed; do sleep 0.1; done", block.trim()));
    reader.start_server(&config(node));
    reader.assert_works(
        "until grep -q ^ended printed; do sleep 0.1; done; cat printed; grep -q ^succeeded printed",
    )
}

pub(super) fn follow(manual: &Manual) {
    let mut reader = Reader::new(manual);
    for command in ["switch", "take-over", "rejoin", "end-takeover"] {
        reader
            .places
            .push((format!("site {command}"), format!("site {command} --yes")));
    }

    reader.assert_works(&format!(
        "kes init --nodes 3 --port {}; . kes-cluster/admin.env",
        free_ports(60)
    ));
    (1..=3).for_each(|node| reader.start_server(&config(node)));
    reader.until_cluster_status("Level *6");

    reader.run_block(PAGE, "kes cluster save-id");
    let settings = format!("\n{}\n", manual.block(PAGE, "cluster:").trim());
    for node in 1..=3 {
        let file = format!("here/{}", config(node));
        reader.run.write(
            &file,
            reader.run.read(&file).replace("\ncluster:\n", &settings),
        );
        reader.stop_oldest_servers(1);
        reader.start_server(&config(node));
        reader.until_cluster_status("healthy");
    }

    for node in 4..=6 {
        run_and_start(&mut reader, "kes cluster add", node);
    }
    reader.assert_works(". kes-cluster/admin.env");
    reader.until_cluster_status("west: node4, node5, node6");

    reader.run_block(PAGE, "kes cluster site switch");
    reader.assert_works("kes cluster site switch --yes east");
    reader.until_cluster_status("node6; up to date");

    take_over_without_a_key(&mut reader);
    return_first_site(&mut reader);
}

fn take_over_without_a_key(reader: &mut Reader<'_>) {
    reader.stop_servers();
    (1..=3).for_each(|node| reader.start_server(&config(node)));
    reader.until_cluster_status("degraded");
    reader.assert_works("kes key create late; kes key dek late >dek");
    reader.stop_servers();
    (4..=6).for_each(|node| reader.start_server(&config(node)));
    // The page says to use another member if that has newer data.
    let has_taken_over = (4..=6).any(|node| {
        reader.until_servers_run();
        reader.stop_oldest_servers(1);
        reader
            .places
            .push(("/etc/kes/config.yml".to_owned(), config(node)));
        let output = reader.try_run_block(PAGE, "sudo -u kes kes cluster site take-over");
        reader.places.pop();
        reader.start_server(&config(node));
        output.status.success()
    });
    assert!(has_taken_over);
    reader.until_cluster_status("has taken over");
    reader.assert_works("until [ $(kes cluster status | grep -c ' yes ') = 3 ]; do sleep 0.2; done; export KES_SERVER=$(cut -d, -f4- <<<$KES_SERVER)");
}

fn return_first_site(reader: &mut Reader<'_>) {
    let reports = (1..=3)
        .map(|node| {
            run_and_start(
                reader,
                "sudo --preserve-env -u kes kes cluster site rejoin",
                node,
            )
        })
        .collect::<String>();
    let file = reports
        .lines()
        .find_map(|line| line.split_once("snapshot merge "))
        .expect("a command")
        .1;

    reader.places.push((
        "/var/lib/kes/node1-5d0c1b7e92a4f368.snapshot".to_owned(),
        file.to_owned(),
    ));
    reader.run_block(
        PAGE,
        "sudo --preserve-env -u kes kes cluster snapshot merge",
    );

    reader.run_block(PAGE, "kes cluster site end-takeover");
    reader.run_block(PAGE, "kes cluster site switch east");
    reader.until_cluster_status("node[123] *leader");
    reader.assert_works("kes key decrypt late $(jq -r .ciphertext dek); kes key create new");
}
