//! Fits the CPU figures of the assumptions to measurements of one machine.

/// The CPU time of a request.
#[derive(Clone, Copy, Debug)]
pub struct CpuSample {
    /// Whether it was measured in a cluster.
    pub in_cluster: bool,
    /// The size of the value.
    pub value_bytes: usize,
    /// Microseconds per read, above 0.
    pub read_us: f64,
    /// Microseconds per write at each replica, above 0.
    pub write_us: f64,
}

/// Returns assumptions as `--assume` takes them: a cost per request, and one per megabyte.
pub(crate) fn fit(samples: &[CpuSample]) -> Vec<(String, String)> {
    let mut figures = Vec::new();
    for (prefix, in_cluster) in [("", false), ("cluster_", true)] {
        for (request, is_write) in [("read", false), ("write", true)] {
            let points = samples.iter().filter(|it| it.in_cluster == in_cluster).map(|it| {
                (
                    it.value_bytes as f64 / f64::from(1 << 20),
                    if is_write { it.write_us } else { it.read_us },
                )
            });
            let (base_us, per_mb_us) = line(&Vec::from_iter(points));
            let name = format!("machine.{prefix}{request}_cpu");
            figures.push((format!("{name}_per_mb"), format!("{:.2}ms", per_mb_us / 1e3)));
            figures.push((name, format!("{:.0}us", base_us.max(1.0))));
        }
    }
    figures
}

/// Returns the intercept and slope with the least squared relative errors, so that small requests count as
/// much as large ones. The slope is not negative.
fn line(points: &[(f64, f64)]) -> (f64, f64) {
    let mean = |of: &dyn Fn(f64, f64) -> f64| {
        let sum = |of: &dyn Fn(f64, f64) -> f64| {
            points.iter().map(|&(x, y)| of(x, y) / (y * y)).sum::<f64>()
        };
        sum(of) / sum(&|_, _| 1.0)
    };
    let (mean_x, mean_y) = (mean(&|x, _| x), mean(&|_, y| y));
    let variance = mean(&|x, _| (x - mean_x).powi(2));
    assert!(variance > 0.0, "a fit needs positive times for two sizes");
    let slope = (mean(&|x, y| (x - mean_x) * (y - mean_y)) / variance).max(0.0);
    (mean_y - slope * mean_x, slope)
}
