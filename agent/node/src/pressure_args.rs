//! Options for a node that runs short of something: those of a kubelet, for the agent, and for a server's own node.

use anyhow::ensure;
use jiff::SignedDuration;
use skiff_pods::{GracePeriods, ImageGc, PressureConfig, Reserved, Soft, Thresholds};

#[derive(clap::Args, Clone, Debug)]
pub struct PressureArgs {
    /// What must be left of memory, disks and process ids, or pods are evicted: SIGNAL<AMOUNT or SIGNAL<SHARE%. What is not named does not matter; empty for none
    #[arg(long, value_name = "THRESHOLDS", default_value_t)]
    eviction_hard: Thresholds,
    /// The same, but pods are evicted only when it has lasted
    #[arg(long, value_name = "THRESHOLDS", default_value = "")]
    eviction_soft: Thresholds,
    /// How long, for each of these: memory.available=90s
    #[arg(long, value_name = "PERIODS", default_value_t)]
    eviction_soft_grace_period: GracePeriods,
    /// How much of its grace period a pod has then
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    eviction_max_pod_grace_period: u64,
    /// What of the machine pods cannot have: cpu=500m,memory=1Gi,ephemeral-storage=10Gi
    #[arg(long, value_name = "AMOUNTS", default_value_t)]
    system_reserved: Reserved,
    /// How long the node says that it is under pressure after that has ended
    #[arg(long, value_name = "DURATION", default_value = "5m")]
    eviction_pressure_transition_period: SignedDuration,
    /// From how many percent of the images' disk on unused images are removed; 100 for never
    #[arg(long, value_name = "PERCENT", default_value_t = 85, value_parser = clap::value_parser!(u8).range(0..=100))]
    image_gc_high_threshold: u8,
    /// Until how many percent they are removed then
    #[arg(long, value_name = "PERCENT", default_value_t = 80, value_parser = clap::value_parser!(u8).range(0..=100))]
    image_gc_low_threshold: u8,
}

impl PressureArgs {
    pub fn config(self) -> anyhow::Result<PressureConfig> {
        let (high, low) = (self.image_gc_high_threshold, self.image_gc_low_threshold);
        ensure!(low < high, "--image-gc-low-threshold {low} must be less than --image-gc-high-threshold {high}");
        let period = self.eviction_pressure_transition_period;
        let transition_period = period.try_into();
        let transition_period = transition_period
            .map_err(|_| anyhow::anyhow!("--eviction-pressure-transition-period {period:#} must not be negative"))?;
        let eviction_soft = Soft {
            thresholds: self.eviction_soft,
            periods: self.eviction_soft_grace_period,
            pod_grace_seconds: self.eviction_max_pod_grace_period,
        };
        if let Some(signal) = eviction_soft.without_period() {
            anyhow::bail!(
                "--eviction-soft names {signal}: say for how long, as in --eviction-soft-grace-period {signal}=90s"
            );
        }
        Ok(PressureConfig {
            eviction_hard: self.eviction_hard,
            eviction_soft,
            reserved: self.system_reserved,
            transition_period,
            image_gc: ImageGc { high_percent: high, low_percent: low },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        pressure: PressureArgs,
    }

    fn read(words: &[String]) -> Result<PressureConfig, String> {
        let line = Line::try_parse_from([&["agent".to_owned()], words].concat()).map_err(|error| error.to_string())?;
        line.pressure.config().map_err(|error| error.to_string())
    }

    #[test]
    fn what_is_typed() {
        assert_eq!(read(&[]), Ok(PressureConfig::default()));
        assert_eq!(
            read(&["--eviction-hard=", "--image-gc-high-threshold=100"].map(String::from)),
            Ok(PressureConfig::none())
        );
        let check = |word: &str, expect: &str| {
            let why = read(&[word.to_owned()]).unwrap_err();
            assert!(why.contains(expect), "{word}: {why}");
        };
        check("--eviction-hard=memory.free<1Gi", "\"memory.free\" is no signal; there are memory.available");
        check("--eviction-hard=memory.available<much", "\"much\" is no threshold for memory.available");
        check("--eviction-soft=memory.available<1Gi", "say for how long");
        check("--eviction-soft-grace-period=memory.available=-1s", "is not SIGNAL=DURATION");
        check("--image-gc-high-threshold=101", "101 is not in 0..=100");
        check("--image-gc-high-threshold=80", "--image-gc-low-threshold 80 must be less than");
        check("--eviction-pressure-transition-period=-5m", "must not be negative");
    }
}
