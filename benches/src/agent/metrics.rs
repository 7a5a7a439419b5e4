//! Reads the few values that the benchmark takes from an agent's own metrics.

use std::net::SocketAddrV4;
use std::time::Duration;

use super::Result;

const SCRAPE_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the body of the response to a request for `url`.
pub(super) fn fetch_text(url: &str) -> Result<String> {
    let client = ureq::Agent::config_builder()
        .timeout_global(Some(SCRAPE_TIMEOUT))
        .proxy(None)
        .build()
        .new_agent();
    let text = (client.get(url).call()).and_then(|mut it| it.body_mut().read_to_string());
    Ok(text.map_err(|error| format!("failed to fetch {url}: {error}"))?)
}

/// One response of `/metrics`. An agent whose gossip thread is busy omits most metrics.
pub(super) struct Scrape(String);

impl Scrape {
    pub(super) fn fetch(address: SocketAddrV4) -> Result<Self> {
        fetch_text(&format!("http://{address}/metrics")).map(Self)
    }

    /// Returns the factor by which the agent lengthens its check intervals under overload, or
    /// `None` if the metric is missing.
    pub(super) fn stretch(&self) -> Option<f64> {
        self.value("watchfire_probe_interval_stretch_ratio", "")
    }

    pub(super) fn checks_probed(&self) -> Option<f64> {
        self.value("watchfire_checks_probed", "")
    }

    /// Returns the mean connect time of the probes since `earlier`, in milliseconds.
    pub(super) fn connect_ms_since(&self, earlier: &Self) -> Option<f64> {
        let increase = |suffix| {
            let name = format!("watchfire_probe_duration_seconds_{suffix}");
            let label = "phase=\"connect\"";
            Some(self.value(&name, label)? - earlier.value(&name, label)?)
        };
        let count = increase("count").filter(|&count| count > 0.0)?;
        Some(increase("sum")? * 1e3 / count)
    }

    /// Returns the sum of the series of the metric `name` whose labels contain `label`.
    fn value(&self, name: &str, label: &str) -> Option<f64> {
        let values = self.0.lines().filter_map(|line| {
            let (labels, value) = line.strip_prefix(name)?.rsplit_once(' ')?;
            let matches = (labels.is_empty() || labels.starts_with('{')) && labels.contains(label);
            value.parse::<f64>().ok().filter(|_| matches)
        });
        values.reduce(|sum, value| sum + value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scrape(sum: f64, count: u32) -> Scrape {
        Scrape(format!(
            "watchfire_checks_probed_total 1\nwatchfire_checks_probed 7\n\
             watchfire_probe_duration_seconds_sum{{kind=\"tcp\",phase=\"total\"}} {count}\n\
             watchfire_probe_duration_seconds_sum{{kind=\"tcp\",phase=\"connect\"}} {sum}\n\
             watchfire_probe_duration_seconds_count{{kind=\"tcp\",phase=\"connect\"}} {count}\n"
        ))
    }

    #[test]
    fn series_are_selected_by_name_and_label() {
        let (earlier, later) = (scrape(1.0, 100), scrape(1.5, 350));
        assert_eq!(later.checks_probed(), Some(7.0));
        assert_eq!(later.stretch(), None);
        assert_eq!(later.connect_ms_since(&earlier), Some(2.0));
        assert_eq!(later.connect_ms_since(&later), None);
    }
}
