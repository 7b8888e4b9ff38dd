//! Kubelet-equivalent flags for node-pressure eviction and image garbage collection, shared by agents and a server's
//! embedded agent.

use anyhow::ensure;
use skiff_pods::{GracePeriods, ImageGc, PressureConfig, Reserved, SoftEviction, Thresholds};
use std::time::Duration;

#[derive(clap::Args, Clone, Debug)]
pub struct PressureArgs {
    /// Evict pods below these thresholds, as the kubelet does: SIGNAL<AMOUNT or SIGNAL<PERCENT%. Unlisted signals are
    /// ignored; empty disables all [default: act on the pod that grew, below 100Mi of memory, 5% of a disk or 10% of
    /// PIDs]
    #[arg(long, value_name = "THRESHOLDS")]
    eviction_hard: Option<Thresholds>,
    /// Soft eviction thresholds, which evict pods only after a grace period
    #[arg(long, value_name = "THRESHOLDS", default_value = "")]
    eviction_soft: Thresholds,
    /// Grace period for each soft threshold, e.g. memory.available=90s
    #[arg(long, value_name = "PERIODS", default_value_t)]
    eviction_soft_grace_period: GracePeriods,
    /// Maximum termination grace period for pods evicted by a soft threshold
    #[arg(long, value_name = "SECONDS", default_value_t = 0, value_parser = skiff_types::duration::parse_whole_seconds::<u64>)]
    eviction_max_pod_grace_period: u64,
    /// Resources reserved for the host, e.g. cpu=500m,memory=1Gi,ephemeral-storage=10Gi
    #[arg(long, value_name = "AMOUNTS", default_value_t)]
    system_reserved: Reserved,
    /// How long the node reports a pressure condition, and takes no new pods, after the pressure has ended [default:
    /// 10s, and it takes the pods that no other node can]
    #[arg(long, value_name = "DURATION", value_parser = skiff_types::duration::parse_or_seconds)]
    eviction_pressure_transition_period: Option<Duration>,
    /// Disk usage (%) at which image garbage collection starts; 100 disables it
    #[arg(long, value_name = "PERCENT", default_value_t = 85, value_parser = clap::value_parser!(u8).range(0..=100))]
    image_gc_high_threshold: u8,
    /// Disk usage (%) at which image garbage collection stops
    #[arg(long, value_name = "PERCENT", default_value_t = 80, value_parser = clap::value_parser!(u8).range(0..=100))]
    image_gc_low_threshold: u8,
}

impl PressureArgs {
    pub fn config(self) -> anyhow::Result<PressureConfig> {
        let high = self.image_gc_high_threshold;
        let low = self.image_gc_low_threshold;
        ensure!(low < high, "--image-gc-low-threshold {low} must be less than --image-gc-high-threshold {high}");

        let eviction_soft = SoftEviction {
            thresholds: self.eviction_soft,
            periods: self.eviction_soft_grace_period,
            pod_grace_seconds: self.eviction_max_pod_grace_period,
        };
        if let Some(signal) = eviction_soft.without_period() {
            anyhow::bail!(
                "--eviction-soft lists {signal} without a grace period: set one, as in --eviction-soft-grace-period {signal}=90s"
            );
        }

        Ok(PressureConfig {
            has_own_thresholds: self.eviction_hard.is_some() || eviction_soft.thresholds != Thresholds::none(),
            eviction_hard: self.eviction_hard.unwrap_or_default(),
            eviction_soft,
            reserved: self.system_reserved,
            own_transition_period: self.eviction_pressure_transition_period,
            image_gc: ImageGc { high_percent: high, low_percent: low },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct TestCli {
        #[command(flatten)]
        pressure: PressureArgs,
    }

    fn read(args: &[String]) -> Result<PressureConfig, String> {
        let cli = TestCli::try_parse_from([&["agent".to_owned()], args].concat()).map_err(|error| error.to_string())?;
        cli.pressure.config().map_err(|error| error.to_string())
    }

    #[test]
    fn parses_pressure_flags() {
        assert_eq!(read(&[]), Ok(PressureConfig::default()));
        assert_eq!(
            read(&["--eviction-hard=", "--image-gc-high-threshold=100"].map(String::from)),
            Ok(PressureConfig::none())
        );

        for (flags, evicts, admits) in [
            ("--system-reserved=cpu=1", false, true),
            ("--eviction-hard=memory.available<100Mi", true, false),
            ("--eviction-soft=pid.available<5 --eviction-soft-grace-period=pid.available=1s", true, false),
            ("--eviction-pressure-transition-period=10s", false, false),
        ] {
            let config = read(&flags.split(' ').map(String::from).collect::<Vec<_>>()).unwrap();
            assert_eq!((config.has_own_thresholds, config.admits_under_pressure()), (evicts, admits), "{flags}");
        }

        for (flag, expected) in [
            ("--eviction-hard=memory.free<1Gi", "\"memory.free\" is not a signal; use one of memory.available"),
            ("--eviction-hard=memory.available<much", "\"much\" is not a valid threshold for memory.available"),
            ("--eviction-soft=memory.available<1Gi", "without a grace period"),
            ("--eviction-soft-grace-period=memory.available=-1s", "is not SIGNAL=DURATION"),
            ("--image-gc-high-threshold=101", "101 is not in 0..=100"),
            ("--image-gc-high-threshold=80", "--image-gc-low-threshold 80 must be less than"),
            ("--eviction-pressure-transition-period=-5m", "must not be negative"),
        ] {
            let error = read(&[flag.to_owned()]).unwrap_err();
            assert!(error.contains(expected), "{flag}: {error}");
        }
    }
}
