//! Colours and dash patterns that distinguish policies, in light and dark mode.
//!
//! A plot embeds the light colours. Each policy's colour is unique, so that the page's style sheet can select its lines
//! by colour to dash them and to recolour them in dark mode.

use std::fmt::Write as _;

use plotters::style::RGBColor;

use super::html::escape;
use super::plot::BAR;

/// Colours that most readers can distinguish on a white background.
const LIGHT: [(u8, u8, u8); 8] = [
    (0x1b, 0x6f, 0xc2),
    (0xd9, 0x48, 0x0f),
    (0x2b, 0x8a, 0x3e),
    (0x9c, 0x36, 0xb5),
    (0xc2, 0x25, 0x5c),
    (0x0b, 0x72, 0x85),
    (0x8d, 0x6e, 0x00),
    (0x49, 0x50, 0x57),
];

/// The same hues, for a dark page.
const DARK: [&str; 8] = [
    "#6cb2ff", "#ff9d5c", "#6fdc8c", "#dc9bff", "#ff8fb3", "#5fd4e6", "#e6c84a", "#ced4da",
];

/// Solid, dashed, dotted and dash-dotted, in plot units.
const DASHES: [&str; 4] = ["none", "20 9", "4 7", "18 7 4 7"];

/// Axes and the text on them.
pub(super) const AXIS: RGBColor = RGBColor(0x33, 0x33, 0x33);
/// Grid lines.
pub(super) const GRID: RGBColor = RGBColor(0xdd, 0xdd, 0xdd);
/// Marks for the start and end of faults.
pub(super) const MARK: RGBColor = RGBColor(0xe0, 0x31, 0x31);

/// Returns the colour of a policy by its index in the report. Hues repeat after eight, with different dashes.
pub(super) fn color(policy: usize) -> RGBColor {
    let (red, green, blue) = LIGHT[policy % LIGHT.len()];
    // An imperceptible shade keeps the colour unique for up to 8 x 60 policies.
    let shade = u8::try_from(policy / LIGHT.len() % 60).unwrap_or(0);
    RGBColor(red, green, blue.saturating_add(shade))
}

/// Formats a colour as it appears in the SVG.
pub(super) fn hex(RGBColor(red, green, blue): RGBColor) -> String {
    format!("#{red:02X}{green:02X}{blue:02X}")
}

/// Returns the CSS dash rules for `policies` policies.
fn dashes(policies: usize) -> String {
    let rules = (0..policies).map(|policy| {
        let hex = hex(color(policy));
        let round = policy / LIGHT.len();
        let dash = DASHES[(policy + round) % DASHES.len()];
        format!("svg [stroke=\"{hex}\"]:not([stroke-width=\"{BAR}\"]){{stroke-dasharray:{dash}}}\n")
    });
    rules.collect()
}

/// Returns the page's CSS rules for `policies` policies.
pub(super) fn style(policies: usize) -> String {
    let light = dashes(policies);
    let mut dark = String::new();
    for policy in 0..policies {
        let hex = hex(color(policy));
        let hue = DARK[policy % DARK.len()];
        rule(&mut dark, &hex, hue);
    }
    for (color, other) in [(AXIS, "#bbb"), (GRID, "#444"), (MARK, "#ff6b6b")] {
        rule(&mut dark, &hex(color), other);
    }
    format!("{light}@media (prefers-color-scheme:dark){{\n{dark}}}\n")
}

fn rule(to: &mut String, hex: &str, other: &str) {
    let _ = writeln!(to, "svg [stroke=\"{hex}\"]{{stroke:{other}}}");
    let _ = writeln!(to, "svg [fill=\"{hex}\"]{{fill:{other}}}");
}

/// Height of a legend line, in plot units.
const LEGEND: usize = 36;

/// Converts a plot to a standalone SVG with a white background, dashes and a legend of the plotted policies.
pub(super) fn whole(svg: &str, policies: &[&str]) -> String {
    let size = |name: &str| -> Option<usize> {
        let (_, rest) = svg.split_once(&format!("{name}=\""))?;
        rest.split('"').next()?.parse().ok()
    };
    let (width, height) = (size("width").unwrap_or(960), size("height").unwrap_or(540));
    let shown = policies.iter().enumerate();
    let shown: Vec<_> = shown
        .filter(|(policy, _)| svg.contains(&hex(color(*policy))))
        .collect();
    let all = height + LEGEND * shown.len() + LEGEND / 2;
    let mut text = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{all}\" viewBox=\"0 0 {width} {all}\">\n\
         <style>{}</style>\n<rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n{}\n",
        dashes(policies.len()),
        svg.trim()
    );
    for (line, (policy, name)) in (0..).zip(shown) {
        let (hex, y) = (hex(color(policy)), height + LEGEND * line + LEGEND / 2);
        let name = escape(name);
        let _ = writeln!(
            text,
            "<path d=\"M112 {y}h96\" stroke=\"{hex}\" stroke-width=\"6\"/><text x=\"224\" y=\"{}\" \
             font-family=\"sans-serif\" font-size=\"26\">{name}</text>",
            y + 9
        );
    }
    text + "</svg>\n"
}

/// A short stroke for the legend.
pub(super) fn key(policy: usize) -> String {
    let hex = hex(color(policy));
    format!(
        "<svg class=\"key\" viewBox=\"0 0 96 12\" aria-hidden=\"true\"><path d=\"M2 6H94\" \
         fill=\"none\" stroke=\"{hex}\" stroke-width=\"6\"/></svg>"
    )
}

#[cfg(test)]
mod tests {

    use starling_sorted::SortedSet;

    use super::*;

    #[test]
    fn every_policy_has_its_own_colour() {
        let mut all: SortedSet<_> = (0..100).map(|policy| hex(color(policy))).collect();
        all.extend([AXIS, GRID, MARK].map(hex));
        assert_eq!(all.len(), 103);
        let style = style(9);
        assert_eq!(style.matches("stroke-dasharray").count(), 9);
        assert!(style.contains(&hex(color(8))));
    }
}
