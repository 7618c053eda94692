//! Draws a topology for the page: regions on a ring with their round trips, and the nodes of each.

use crate::assumptions::Assumptions;
use crate::cluster::Cluster;
use crate::document::role;
use crate::words::{count, distinct, milliseconds};
use quorate_base::text::escape_html;
use std::f64::consts::TAU;

/// With more regions, only the links of the first have room for a label.
const LABELLED_REGIONS: usize = 4;

pub(crate) fn draw(cluster: &Cluster, assumptions: &Assumptions) -> String {
    let regions = cluster.regions();
    let ring = if regions.len() > 1 { ring(cluster, assumptions) } else { String::new() };
    format!(
        "{ring}<div class=\"regions\">{}</div>",
        String::from_iter(regions.iter().map(|it| card(cluster, it)))
    )
}

fn ring(cluster: &Cluster, assumptions: &Assumptions) -> String {
    let regions = cluster.regions();
    let point = |at: usize| {
        let (x, y) = (TAU * at as f64 / regions.len() as f64).sin_cos();
        (210.0 + 140.0 * x, 160.0 - 120.0 * y)
    };
    let text = |x: f64, y: f64, class: &str, text: &str| {
        format!("<text x=\"{x:.0}\" y=\"{y:.0}\" class=\"{class}\">{}</text>", escape_html(text))
    };
    let (mut lines, mut labels, mut height) = (String::new(), String::new(), 0.0_f64);
    for (at, region) in regions.iter().enumerate() {
        let (x, y) = point(at);
        for (to, other) in regions.iter().enumerate().skip(at + 1) {
            let (u, v) = point(to);
            lines += &format!("<path d=\"M{x:.0} {y:.0} {u:.0} {v:.0}\"/>");
            if at == 0 || regions.len() <= LABELLED_REGIONS {
                let mark =
                    if assumptions.geography.known_ms(region, other).is_some() { "" } else { "~" };
                let label =
                    format!("{mark}{}", milliseconds(assumptions.between_ms(region, other)));
                // Diameters would all have their labels at the centre.
                let part = if 2 * (to - at) == regions.len() { 0.35 } else { 0.5 };
                labels += &text(x + part * (u - x), y + part * (v - y), "soft", &label);
            }
        }
        labels += &format!("<circle cx=\"{x:.0}\" cy=\"{y:.0}\" r=\"8\"/>");
        labels += &text(x, if y < 150.0 { y - 20.0 } else { y + 22.0 }, "", region);
        height = height.max(y + 36.0);
    }
    format!(
        "<svg viewBox=\"0 0 420 {height:.0}\" role=\"img\" aria-label=\"Round trips between the regions\">{lines}{labels}</svg>"
    )
}

fn card(cluster: &Cluster, region: &str) -> String {
    let nodes = Vec::from_iter(cluster.nodes.iter().filter(|it| it.region == region));
    let zones = distinct(nodes.iter().map(|it| &it.zone)).into_iter().map(|zone| {
        let marks =
            nodes.iter().filter(|it| it.zone == *zone).map(|it| if it.down { "✖" } else { "■" });
        format!(
            "<span class=\"zone\">zone {} {}</span>",
            escape_html(zone),
            String::from_iter(marks)
        )
    });
    let roles = cluster
        .spaces
        .iter()
        .map(|it| (&it.name, role(cluster, it, region)))
        .filter(|it| it.1 != "-");
    let roles = roles.map(|(name, role)| format!("<br>{}: {role}", escape_html(name)));
    format!(
        "<div><b>{}</b><p>{}</p><p class=\"soft\">{}{}</p></div>",
        escape_html(region),
        String::from_iter(zones),
        count(nodes.len(), "node"),
        String::from_iter(roles)
    )
}
