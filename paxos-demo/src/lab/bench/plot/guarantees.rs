//! A bar chart of the cost of stronger guarantees: authentication and durability.

use super::canvas::{Bar, Plot};
use super::{THROUGHPUT, colours, describe_setting, point};
use crate::lab::report::{Run, Series, Setting, series};
use electrode_replica::Durability;

/// Identifies this chart's varied parameter to [`describe_setting`].
pub(crate) const VARIED_PARAMETER: &str = "guarantees";

/// Draws the backends that ran both with and without a stronger guarantee.
pub(crate) fn draw(runs: &[Run]) -> Option<Plot> {
    let all = series(runs);
    let base =
        without_guarantees(&all.iter().find(|data| has_guarantee(&data.setting)).map(|data| data.setting)?);
    let related: Vec<_> =
        all.into_iter().filter(|data| self::without_guarantees(&data.setting) == base).collect();
    let same_backend = |a: &Series<'_>, b: &Series<'_>| (a.backend, a.offloads) == (b.backend, b.offloads);
    let has_run = |data: &Series<'_>, setting: Setting| {
        related.iter().any(|other| same_backend(data, other) && other.setting == setting)
    };
    let has_pair = |data: &&Series<'_>| {
        if has_guarantee(&data.setting) {
            has_run(data, base)
        } else {
            related.iter().any(|other| same_backend(data, other) && has_guarantee(&other.setting))
        }
    };
    let mut compared: Vec<&Series<'_>> = related.iter().filter(has_pair).collect();
    // Group the bars by backend.
    let position = |data: &Series<'_>| related.iter().position(|other| same_backend(data, other));
    compared.sort_by_key(|data| (position(data), data.setting.durability, data.setting.authentication));
    let mut names: Vec<String> = compared.iter().map(|data| data.name()).collect();
    names.dedup();
    let colours = colours(&names);
    let bars: Vec<Bar> = compared
        .iter()
        .filter_map(|data| {
            let colour = names.iter().position(|name| *name == data.name()).map(|at| colours[at])?;
            Some(Bar { name: name(data), colour, point: point(data, runs, 0.0, THROUGHPUT)? })
        })
        .collect();
    (bars.len() > 1).then(|| {
        Plot::bars(describe_setting(&base, VARIED_PARAMETER), "requests/s", bars)
            .with_runs(compared.iter().flat_map(|data| data.runs(runs)))
    })
}

fn without_guarantees(setting: &Setting) -> Setting {
    Setting { durability: Durability::Memory, ..setting.without_keys() }
}

fn has_guarantee(setting: &Setting) -> bool {
    without_guarantees(setting) != *setting
}

/// Returns a bar's label, with one line per guarantee.
fn name(data: &Series<'_>) -> String {
    let mut name = data.name();
    if data.setting.durability != Durability::Memory {
        name.push_str(&format!("\n+ {}", data.setting.durability));
    }
    if data.setting.authentication {
        name.push_str(if data.setting.encryption { "\n+ encryption" } else { "\n+ auth" });
    }
    name
}
