//! Draws curves with braille characters, which have two by four dots each.

use bonfire_client::text::number;

use super::{Chart, segments, ticks};

const WIDTH: usize = 72;
const HEIGHT: usize = 18;
/// Space for the numbers on the axis.
const MARGIN: usize = 10;
/// The bit of each dot in a character, by column and row.
const DOTS: [[u8; 4]; 2] = [[0x01, 0x02, 0x04, 0x40], [0x08, 0x10, 0x20, 0x80]];
/// Terminal colours of named lines.
const COLOURS: [u8; 6] = [33, 202, 70, 134, 161, 37];

pub fn draw(chart: &Chart) -> String {
    let xs = chart.range(|p| p.0);
    let ys = chart.range(|p| p.1);
    let mut cells = vec![[(0u8, 0u8); WIDTH]; HEIGHT];
    let colours = std::io::IsTerminal::is_terminal(&std::io::stdout());

    // Named lines come first in the list and are drawn last, on top of the others.
    for (index, line) in chart.lines.iter().enumerate().rev() {
        let colour = if line.name.is_empty() {
            244
        } else {
            COLOURS[index % COLOURS.len()]
        };
        let to_dots = |(x, y): &(f64, f64)| {
            let across = (x - xs.0) / (xs.1 - xs.0) * (2 * WIDTH - 1) as f64;
            let up = (y - ys.0) / (ys.1 - ys.0) * (4 * HEIGHT - 1) as f64;
            (across, (4 * HEIGHT - 1) as f64 - up)
        };
        let points: Vec<_> = line.points.iter().map(to_dots).collect();
        for (from, to) in segments(&points) {
            let length = (to.0 - from.0).abs().max((to.1 - from.1).abs());
            if !length.is_finite() {
                continue;
            }
            let steps = length.ceil().max(1.0) as usize;
            for step in 0..=steps {
                let share = step as f64 / steps as f64;
                let x = (from.0 + (to.0 - from.0) * share).round() as usize;
                let y = (from.1 + (to.1 - from.1) * share).round() as usize;
                if let Some(cell) = cells.get_mut(y / 4).and_then(|row| row.get_mut(x / 2)) {
                    *cell = (cell.0 | DOTS[x % 2][y % 4], colour);
                }
            }
        }
    }

    let mut out = format!("{}\n", chart.title);
    let labels = ticks(ys, 4);
    for (row, cells) in cells.iter().enumerate() {
        let height = |value: f64| (value - ys.0) / (ys.1 - ys.0) * (HEIGHT - 1) as f64;
        let is_in_row = |label: &&f64| HEIGHT - 1 - height(**label).round() as usize == row;
        let label = labels.iter().find(is_in_row).map(|label| number(*label));
        out.push_str(&format!("{:>MARGIN$} │", label.unwrap_or_default()));
        for (dots, colour) in cells {
            let character = char::from_u32(0x2800 + u32::from(*dots)).unwrap_or(' ');
            if colours && *dots != 0 {
                out.push_str(&format!("\x1b[38;5;{colour}m{character}\x1b[0m"));
            } else {
                out.push(character);
            }
        }
        out.push('\n');
    }

    let first = number(xs.0);
    let last = number(xs.1);
    let room = WIDTH.saturating_sub(first.len() + last.len());
    out.push_str(&format!("{:>MARGIN$} └{}\n", "", "─".repeat(WIDTH)));
    out.push_str(&format!(
        "{:>MARGIN$}  {first}{:^room$}{last}\n",
        "", chart.x
    ));
    for (index, line) in chart.named_lines() {
        let last = line.points.iter().rev().find(|point| point.1.is_finite());
        let value = last.map_or_else(String::new, |point| number(point.1));
        let colour = COLOURS[index % COLOURS.len()];
        let label = if colours {
            format!("\x1b[38;5;{colour}m──\x1b[0m")
        } else {
            "──".to_owned()
        };
        out.push_str(&format!("{:>MARGIN$}  {label} {} {value}\n", "", line.name));
    }

    out
}
