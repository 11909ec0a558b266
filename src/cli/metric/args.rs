//! Arguments of `kes metric`.

use std::time::Duration;

use clap::Args;
use keswick_base::text::duration::GoDuration;

use crate::args::duration;
use crate::args::flags::ConnectionFlags;

/// Watch the metrics of a server
#[derive(Args)]
#[command(
    override_usage = "kes metric [options]",
    after_help = "Examples:\n    $ kes metric --rate 1s"
)]
pub(crate) struct MetricArgs {
    /// Interval between samples
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = duration::parse)]
    pub(crate) rate: GoDuration,
    /// Print one JSON object per sample
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}

impl MetricArgs {
    /// Returns the interval between samples, or `None` if it is zero or negative.
    pub(crate) fn rate(&self) -> Option<Duration> {
        self.rate.to_std().filter(|rate| !rate.is_zero())
    }
}
