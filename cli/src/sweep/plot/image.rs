//! Writes charts as SVG and PNG. `plotters` needs a font file for the texts of a PNG, which a
//! server or a container may lack.

use std::fmt::Write as _;

use bonfire_client::text::number;
use font8x8::UnicodeFonts;
use itertools::Itertools;

use super::{Chart, segments, ticks};
use crate::output::drift::escape;

const WIDTH: f64 = 900.0;
const HEIGHT: f64 = 480.0;
const LEFT: f64 = 80.0;
const RIGHT: f64 = 20.0;
const TOP: f64 = 40.0;
const BOTTOM: f64 = 50.0;

type Colour = [u8; 3];

const COLOURS: [Colour; 6] = [
    [31, 119, 180],
    [217, 72, 15],
    [43, 138, 62],
    [156, 54, 181],
    [194, 37, 92],
    [11, 114, 133],
];
const TEXT: Colour = [60, 60, 60];
const FAINT: Colour = [205, 205, 205];

/// Position of a text relative to its point.
#[derive(Clone, Copy)]
enum Anchor {
    Start,
    Middle,
    End,
}

trait Canvas {
    fn area(&mut self, _outline: &[(f64, f64)], _colour: Colour) {}
    fn line(&mut self, points: &[(f64, f64)], colour: Colour, width: f64);
    fn text(&mut self, at: (f64, f64), anchor: Anchor, text: &str, colour: Colour);
}

fn draw(chart: &Chart, canvas: &mut dyn Canvas) {
    let xs = chart.range(|p| p.0);
    let ys = chart.range(|p| p.1);
    let x = |value: f64| LEFT + (value - xs.0) / (xs.1 - xs.0) * (WIDTH - LEFT - RIGHT);
    let y = |value: f64| HEIGHT - BOTTOM - (value - ys.0) / (ys.1 - ys.0) * (HEIGHT - TOP - BOTTOM);
    canvas.text((LEFT, 22.0), Anchor::Start, &chart.title, TEXT);

    for tick in ticks(ys, 5) {
        canvas.line(&[(LEFT, y(tick)), (WIDTH - RIGHT, y(tick))], FAINT, 0.5);
        canvas.text(
            (LEFT - 8.0, y(tick) + 4.0),
            Anchor::End,
            &number(tick),
            TEXT,
        );
    }

    for tick in ticks(xs, 8) {
        canvas.text(
            (x(tick), HEIGHT - BOTTOM + 18.0),
            Anchor::Middle,
            &number(tick),
            TEXT,
        );
    }

    canvas.text(
        ((LEFT + WIDTH) / 2.0, HEIGHT - 10.0),
        Anchor::Middle,
        &chart.x,
        TEXT,
    );

    // Named lines come first in the list and are drawn last, on top of the others.
    for (index, line) in chart.lines.iter().enumerate().rev() {
        let (colour, width) = if line.name.is_empty() {
            (FAINT, 1.0)
        } else {
            (COLOURS[index % COLOURS.len()], 2.0)
        };
        let points: Vec<_> = line
            .points
            .iter()
            .map(|point| (x(point.0), y(point.1)))
            .filter(|(x, y)| x.is_finite() && y.is_finite())
            .collect();
        let outline: Vec<_> = line
            .band
            .iter()
            .map(|point| (x(point.0), y(point.1)))
            .collect();
        canvas.area(&outline, colour);
        canvas.line(&points, colour, width);
    }

    for (row, (index, line)) in chart.named_lines().enumerate() {
        let at = (WIDTH - RIGHT - 6.0, TOP + 14.0 + 16.0 * row as f64);
        canvas.text(at, Anchor::End, &line.name, COLOURS[index % COLOURS.len()]);
    }
}

struct Svg(String);

fn css([r, g, b]: Colour) -> String {
    format!("rgb({r},{g},{b})")
}

impl Canvas for Svg {
    fn area(&mut self, outline: &[(f64, f64)], colour: Colour) {
        let points = outline
            .iter()
            .map(|(x, y)| format!("{x:.1},{y:.1}"))
            .join(" ");
        if !points.is_empty() {
            // Writing to a string cannot fail.
            let _ = writeln!(
                self.0,
                "<polygon points=\"{points}\" fill=\"{}\" opacity=\"0.2\"/>",
                css(colour)
            );
        }
    }

    fn line(&mut self, points: &[(f64, f64)], colour: Colour, width: f64) {
        let path = points
            .iter()
            .map(|(x, y)| format!("{x:.1},{y:.1}"))
            .join("L");
        if !path.is_empty() {
            let _ = writeln!(
                self.0,
                "<path d=\"M{path}\" fill=\"none\" stroke=\"{}\" stroke-width=\"{width}\"/>",
                css(colour)
            );
        }
    }

    fn text(&mut self, at: (f64, f64), anchor: Anchor, text: &str, colour: Colour) {
        let (x, y) = at;
        let anchor = match anchor {
            Anchor::Start => "start",
            Anchor::Middle => "middle",
            Anchor::End => "end",
        };
        let text = escape(text);
        let _ = writeln!(
            self.0,
            "<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\" fill=\"{}\">{text}</text>",
            css(colour)
        );
    }
}

pub fn svg(chart: &Chart) -> String {
    let mut svg = Svg(format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {HEIGHT}\" width=\"{WIDTH}\" height=\"{HEIGHT}\" font-family=\"sans-serif\" font-size=\"12\">\n<rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n"
    ));
    draw(chart, &mut svg);
    svg.0.push_str("</svg>\n");
    svg.0
}

/// Pixels for each unit of the chart.
const SCALE: f64 = 2.0;

struct Pixels {
    width: usize,
    height: usize,
    /// Red, green, blue.
    bytes: Vec<u8>,
}

impl Pixels {
    fn put(&mut self, x: i64, y: i64, colour: Colour) {
        let (Ok(x), Ok(y)) = (usize::try_from(x), usize::try_from(y)) else {
            return;
        };
        if x < self.width && y < self.height {
            let offset = 3 * (y * self.width + x);
            self.bytes[offset..offset + 3].copy_from_slice(&colour);
        }
    }
}

impl Canvas for Pixels {
    fn line(&mut self, points: &[(f64, f64)], colour: Colour, width: f64) {
        let radius = (width * SCALE / 2.0).max(0.5);
        let reach = radius.ceil() as i64;
        for (from, to) in segments(points) {
            let length = (to.0 - from.0).hypot(to.1 - from.1) * SCALE;
            let steps = length.ceil().max(1.0) as usize;
            for step in 0..=steps {
                let share = step as f64 / steps as f64;
                let x = (from.0 + (to.0 - from.0) * share) * SCALE;
                let y = (from.1 + (to.1 - from.1) * share) * SCALE;
                for (dx, dy) in
                    (-reach..=reach).flat_map(|dx| (-reach..=reach).map(move |dy| (dx, dy)))
                {
                    let px = x.round() as i64 + dx;
                    let py = y.round() as i64 + dy;
                    if (px as f64 - x).hypot(py as f64 - y) <= radius {
                        self.put(px, py, colour);
                    }
                }
            }
        }
    }

    /// Draws letters of eight by eight dots.
    fn text(&mut self, at: (f64, f64), anchor: Anchor, text: &str, colour: Colour) {
        let (x, y) = at;
        let size = SCALE as i64;
        let length = 8 * size * text.chars().count() as i64;
        let shift = match anchor {
            Anchor::Start => 0,
            Anchor::Middle => length / 2,
            Anchor::End => length,
        };
        let left = (x * SCALE) as i64 - shift;
        let top = (y * SCALE) as i64 - 8 * size;
        for (index, character) in text.chars().enumerate() {
            let Some(glyph) = font8x8::BASIC_FONTS.get(character) else {
                continue;
            };
            let dots = (0..8).flat_map(|row| (0..8).map(move |column| (row, column)));
            for (row, column) in dots.filter(|(row, column)| glyph[*row] >> column & 1 == 1) {
                let at = left + (8 * index as i64 + column as i64) * size;
                let down = top + row as i64 * size;
                for (dx, dy) in (0..size).flat_map(|dx| (0..size).map(move |dy| (dx, dy))) {
                    self.put(at + dx, down + dy, colour);
                }
            }
        }
    }
}

/// # Errors
/// The image cannot be compressed.
pub fn png(chart: &Chart) -> Result<Vec<u8>, png::EncodingError> {
    let width = (WIDTH * SCALE) as usize;
    let height = (HEIGHT * SCALE) as usize;
    let mut pixels = Pixels {
        width,
        height,
        bytes: vec![255; 3 * width * height],
    };
    draw(chart, &mut pixels);
    let mut out = Vec::new();
    let mut encoder = png::Encoder::new(&mut out, width as u32, height as u32);
    encoder.set_color(png::ColorType::Rgb);
    let mut writer = encoder.write_header()?;
    writer.write_image_data(&pixels.bytes)?;
    writer.finish()?;
    Ok(out)
}
