//! Presents the results of several clusters as a table and as a chart.

use std::collections::BTreeMap;

use crate::report::median;

/// A quantity that is measured for each cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(super) enum Figure {
    OneClient,
    ManyClients,
    OneClientAtFollower,
    ManyClientsAtFollower,
    CreateCpu,
    DecryptCpu,
    TransitCpu,
    AuditedCpu,
    BatchCpu,
    LargeEncryptCpu,
    LargeDecryptCpu,
    P256Cpu,
    Ed25519Cpu,
    RsaCpu,
    Latency,
    LatencyBesideRsa,
    Pause,
}

/// The figures of the chart, each with the direction that is better.
const CHART_FIGURES: [(Figure, &str); 3] = [
    (Figure::ManyClients, "more"),
    (Figure::OneClient, "more"),
    (Figure::TransitCpu, "less"),
];

const COLORS: [&str; 2] = ["#2a6f97", "#999999"];

/// Length of the longer bar of a figure, in pixels.
const BAR_LENGTH: f64 = 480.0;

/// Height of a line of the chart, in pixels.
const LINE_HEIGHT: usize = 22;

impl Figure {
    fn title(self) -> &'static str {
        match self {
            Self::OneClient => "keys created per second, 1 client",
            Self::ManyClients => "keys created per second, 64 clients",
            Self::OneClientAtFollower => "keys created per second, 1 client at a follower",
            Self::ManyClientsAtFollower => "keys created per second, 64 clients at a follower",
            Self::CreateCpu => "CPU time of all nodes per created key, 64 clients, µs",
            Self::DecryptCpu => "CPU time per decryption by the KES API, µs",
            Self::TransitCpu => "CPU time per decryption by Vault transit, µs",
            Self::AuditedCpu => "CPU time per decryption by Vault transit with an audit log, µs",
            Self::BatchCpu => "CPU time per batch of 400 decryptions, µs",
            Self::LargeEncryptCpu => "CPU time to encrypt 256 KiB, µs",
            Self::LargeDecryptCpu => "CPU time to decrypt 256 KiB, µs",
            Self::P256Cpu => "CPU time per signature with P-256, µs",
            Self::Ed25519Cpu => "CPU time per signature with Ed25519, µs",
            Self::RsaCpu => "CPU time per signature with RSA-2048, µs",
            Self::Latency => "p99 of decryptions, µs",
            Self::LatencyBesideRsa => "p99 of decryptions while RSA-4096 keys are generated, µs",
            Self::Pause => "time without writes after kill -9 of the leader, ms",
        }
    }
}

/// The results of all rounds for one cluster.
pub(super) struct ClusterResults {
    name: &'static str,
    rounds: BTreeMap<Figure, Vec<f64>>,
}

impl ClusterResults {
    pub(super) fn new(name: &'static str) -> Self {
        let rounds = BTreeMap::new();
        Self { name, rounds }
    }

    pub(super) fn record(&mut self, figure: Figure, value: f64) {
        self.rounds.entry(figure).or_default().push(value);
    }

    fn median(&self, figure: Figure) -> f64 {
        median(self.rounds[&figure].clone())
    }

    /// Formats the median, followed by the lowest and the highest round.
    fn cell(&self, figure: Figure) -> String {
        let rounds = self.rounds[&figure].iter().copied();
        let lowest = rounds.clone().fold(f64::INFINITY, f64::min);
        let highest = rounds.fold(0.0, f64::max);
        format!("{:.0} ({lowest:.0} to {highest:.0})", self.median(figure))
    }
}

/// Prints each figure of each cluster, and the ratio of the first cluster to each of the others.
pub(super) fn print_table(clusters: &[ClusterResults]) {
    let Some((ours, others)) = clusters.split_first() else {
        return;
    };
    print!("\n| median (range) | {} |", ours.name);
    for other in others {
        print!(" {} | ratio |", other.name);
    }
    println!("\n|---|--:|{}", "--:|--:|".repeat(others.len()));
    for figure in ours.rounds.keys().copied() {
        print!("| {} | {} |", figure.title(), ours.cell(figure));
        for other in others {
            if !other.rounds.contains_key(&figure) {
                print!(" | |");
                continue;
            }
            let ratio = ours.median(figure) / other.median(figure);
            print!(" {} | {ratio:.2} |", other.cell(figure));
        }
        println!();
    }
}

/// Returns an SVG image with one bar for each of two clusters and each main figure. Every figure has its own scale.
pub(super) fn chart(clusters: &[ClusterResults]) -> String {
    let (mut elements, mut y) = (Vec::new(), 0);
    for (figure, better) in CHART_FIGURES {
        y += LINE_HEIGHT * 3 / 2;
        elements.push(format!(
            r##"<text x="12" y="{y}"><tspan font-weight="bold">{}</tspan> <tspan fill="#555">({better} is better)</tspan></text>"##,
            figure.title()
        ));
        let longest = clusters
            .iter()
            .map(|cluster| cluster.median(figure))
            .fold(0.0, f64::max);
        for (cluster, color) in clusters.iter().zip(COLORS) {
            y += LINE_HEIGHT;
            let (name, value) = (cluster.name, cluster.median(figure));
            let length = value / longest * BAR_LENGTH;
            elements.extend([
                format!(r#"<text x="12" y="{y}">{name}</text>"#),
                format!(
                    r#"<rect x="90" y="{}" width="{length:.1}" height="16" fill="{color}"/>"#,
                    y - 13
                ),
                format!(
                    r#"<text x="{:.1}" y="{y}">{value:.0}</text>"#,
                    96.0 + length
                ),
            ]);
        }
    }
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"640\" height=\"{}\" font-family=\"sans-serif\" font-size=\"13\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n{}\n</svg>\n",
        y + LINE_HEIGHT,
        elements.join("\n")
    )
}
