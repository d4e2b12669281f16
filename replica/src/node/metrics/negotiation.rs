//! Chooses between OpenMetrics and Prometheus's text format, by the `Accept` header of a scrape.

pub(crate) const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Returns the content type and the body for a request. `page` is OpenMetrics text.
pub(crate) fn negotiate(page: String, accept: &str) -> (&'static str, String) {
    // A wildcard does not ask for OpenMetrics, because clients that send only that mostly expect the older format.
    let wanted = quality(accept, &["application/openmetrics-text"]);
    match wanted > 0.0 && wanted >= quality(accept, &["text/plain", "text/*", "*/*"]) {
        true => (OPENMETRICS, page),
        false => (PROMETHEUS, to_prometheus(&page)),
    }
}

/// Returns the highest quality value that `accept` gives to one of `media_types`.
fn quality(accept: &str, media_types: &[&str]) -> f32 {
    let of_range = |range: &str| {
        let mut parts = range.split(';').map(str::trim);
        let media_type = parts.next()?;
        let quality = parts.find_map(|parameter| parameter.strip_prefix("q=")?.parse().ok());
        media_types.iter().any(|known| known.eq_ignore_ascii_case(media_type)).then(|| quality.unwrap_or(1.0))
    };
    accept.split(',').filter_map(of_range).fold(0.0, f32::max)
}

/// In Prometheus's format, the name of a counter's family includes `_total`, and no marker ends the page.
fn to_prometheus(page: &str) -> String {
    let counters: Vec<_> =
        page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter")).collect();
    let convert = |line: &str| match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
        ["#", "EOF"] => String::new(),
        ["#", keyword, name, rest] if counters.contains(&name) => {
            format!("# {keyword} {name}_total {rest}\n")
        }
        _ => format!("{line}\n"),
    };
    page.lines().map(convert).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "# HELP a All calls\n# TYPE a counter\na_total 1.0\n# TYPE b gauge\nb 2.0\n# EOF\n";

    #[test]
    fn only_a_client_that_prefers_openmetrics_gets_it() {
        let prometheus =
            "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.3,*/*;q=0.2";
        for accept in [prometheus, "Application/OpenMetrics-Text", "text/plain, application/openmetrics-text"]
        {
            assert_eq!(negotiate(PAGE.into(), accept), (OPENMETRICS, PAGE.into()), "{accept}");
        }
        let converted =
            "# HELP a_total All calls\n# TYPE a_total counter\na_total 1.0\n# TYPE b gauge\nb 2.0\n";
        for accept in [
            "",
            "*/*",
            ";,",
            "application/openmetrics-text; q=0",
            "application/openmetrics-text;q=0.5, text/plain",
        ] {
            assert_eq!(negotiate(PAGE.into(), accept), (PROMETHEUS, converted.into()), "{accept}");
        }
    }
}
