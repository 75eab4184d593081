//! Decodes JPEG, PNG and WebP images, and resizes them for a model. Training, predictions and
//! servers all use this code.

use std::io::Cursor;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bonfire_spec::network::{ImagePreprocessing, Interpolation, Resizing};
use image::imageops::FilterType;
use image::{DynamicImage, ImageDecoder, ImageError, ImageFormat, ImageReader, RgbImage};

use crate::signature;

/// Maximum size of an encoded image.
pub(crate) const FILE_BYTES_MAX: u64 = 64 << 20;
/// Maximum number of pixels in an image, and their maximum size in memory.
const PIXELS_MAX: u64 = 120_000_000;
const DECODED_BYTES_MAX: u64 = 512 << 20;
/// The longer side of an image is cut to this multiple of the shorter one before it is resized.
/// Only the centre is used anyway.
const ASPECT_MAX: u32 = 3;
/// An image whose sides are at least twice this multiple of the wanted ones is first reduced to
/// this multiple, with a faster filter.
const REDUCED_FACTOR: u32 = 3;

/// Whether bytes begin like a JPEG, PNG or WebP file.
pub fn is_encoded_image(bytes: &[u8]) -> bool {
    format_of(bytes).is_some()
}

fn format_of(bytes: &[u8]) -> Option<ImageFormat> {
    match bytes {
        [0xff, 0xd8, 0xff, ..] => Some(ImageFormat::Jpeg),
        _ if bytes.starts_with(b"\x89PNG\r\n\x1a\n") => Some(ImageFormat::Png),
        _ if bytes.starts_with(b"RIFF") && bytes.get(8..12) == Some(b"WEBP") => {
            Some(ImageFormat::WebP)
        }
        _ => None,
    }
}

/// The upright image in 8-bit RGB. Transparent parts become white.
///
/// # Errors
/// Why the bytes are not an image that can be used.
pub(crate) fn decode(bytes: &[u8]) -> Result<RgbImage, String> {
    let format = format_of(bytes).ok_or_else(|| other_format(bytes))?;
    if format == ImageFormat::Jpeg {
        check_jpeg(bytes)?;
    }
    let damaged = |error| match error {
        ImageError::Unsupported(_) | ImageError::Limits(_) => {
            format!(
                "the image cannot be decoded; save it again as an ordinary JPEG or PNG file: {error}"
            )
        }
        _ => format!("the image is damaged: {error}"),
    };
    let decode = || {
        let reader = ImageReader::with_format(Cursor::new(bytes), format);
        let mut decoder = reader.into_decoder().map_err(damaged)?;
        let (width, height) = decoder.dimensions();
        let pixels = u64::from(width) * u64::from(height);
        if !(1..=PIXELS_MAX).contains(&pixels) || decoder.total_bytes() > DECODED_BYTES_MAX {
            return Err(format!(
                "the image has {width} by {height} pixels; at most {PIXELS_MAX} pixels and {} MiB are possible, so make it smaller",
                DECODED_BYTES_MAX >> 20
            ));
        }
        let orientation = decoder.orientation().map_err(damaged)?;
        let mut image = DynamicImage::from_decoder(decoder).map_err(damaged)?;
        image.apply_orientation(orientation);
        Ok(on_white(image))
    };
    std::panic::catch_unwind(decode).unwrap_or_else(|_| Err("the image is damaged".to_owned()))
}

/// Says what bytes are that are no JPEG, PNG or WebP image.
fn other_format(bytes: &[u8]) -> String {
    let binary = signature::recognise(bytes).map(|found| found.name);
    match binary.or_else(|| signature::markup(bytes)) {
        _ if bytes.is_empty() => "the image is empty".to_owned(),
        Some(name) => {
            format!("not a JPEG, PNG or WebP image, but {name}; replace it by one of these")
        }
        None => "not a JPEG, PNG or WebP image; convert it to one of these".to_owned(),
    }
}

/// Refuses the kinds of JPEG that the decoder lacks, and a file that ends before the marker that
/// ends its image. The decoder would fill the rest with grey.
///
/// Source: ITU-T T.81, annex B. Segments are skipped by their lengths, because one may contain a
/// whole preview image.
fn check_jpeg(bytes: &[u8]) -> Result<(), String> {
    const START_OF_SCAN: u8 = 0xda;
    const END_OF_IMAGE: [u8; 2] = [0xff, 0xd9];
    let mut rest = &bytes[2..];
    while let [0xff, marker, high, low, ..] = *rest
        && marker != START_OF_SCAN
    {
        let lacking = match (marker, rest.get(4)) {
            (0xc5..=0xc7 | 0xcd..=0xcf | 0xde, _) => Some("hierarchical coding".to_owned()),
            (0xc9..=0xcb, _) => Some("arithmetic coding".to_owned()),
            (0xc0..=0xc3, Some(bits)) if *bits != 8 => Some(format!("{bits} bits per value")),
            _ => None,
        };
        if let Some(lacking) = lacking {
            return Err(format!(
                "the JPEG image has {lacking}, which is not supported; save it again as an ordinary JPEG or PNG file"
            ));
        }
        let length = match marker {
            0xff => 1, // a fill byte
            _ => 2 + usize::from(u16::from_be_bytes([high, low])),
        };
        rest = rest.get(length..).unwrap_or_default();
    }
    let has_end = rest.windows(2).rev().any(|pair| pair == END_OF_IMAGE);
    has_end.ok_or_else(|| "the JPEG image is cut off".to_owned())
}

fn on_white(image: DynamicImage) -> RgbImage {
    if !image.color().has_alpha() {
        return image.into_rgb8();
    }
    let mut image = image.into_rgba8();
    for [red, green, blue, alpha] in image.as_chunks_mut().0 {
        for value in [red, green, blue] {
            let darkness = u32::from(255 - *value) * u32::from(*alpha);
            *value = 255 - ((darkness + 127) / 255) as u8;
        }
    }
    DynamicImage::ImageRgba8(image).into_rgb8()
}

/// Writes the square that a model reads to `out`: all red values, then the green and the blue ones.
///
/// Sizes are rounded as in the library of the network.
///
/// # Errors
/// See [`decode`].
pub(crate) fn write_square(
    bytes: &[u8],
    preprocessing: &ImagePreprocessing,
    out: &mut [u8],
) -> Result<(), String> {
    let size = preprocessing.size;
    let mut image = DynamicImage::ImageRgb8(decode(bytes)?);
    let resizing = preprocessing.resizing;
    // For transformers, `crop` is the quotient of two whole numbers, of which the division must
    // give the second one again.
    let slack = if resizing == Resizing::Timm {
        0.0
    } else {
        1e-6
    };
    let wanted = ((f64::from(size) / preprocessing.crop + slack) as u32).max(size);

    let [width, height] = match resizing {
        Resizing::Stretched => {
            let sides = [image.width(), image.height()];
            let reduced = sides.map(|side| {
                if side >= 2 * REDUCED_FACTOR * wanted {
                    REDUCED_FACTOR * wanted
                } else {
                    side
                }
            });
            if reduced != sides {
                image = image.thumbnail_exact(reduced[0], reduced[1]);
            }
            [wanted; 2]
        }
        Resizing::Timm | Resizing::Transformers => {
            let shorter = image.width().min(image.height());
            let sides = [image.width(), image.height()].map(|side| side.min(ASPECT_MAX * shorter));
            if sides != [image.width(), image.height()] {
                image = centre(&image, sides, resizing);
            }
            let [width, height] = sides.map(|side| side * wanted / shorter);
            if shorter >= 2 * REDUCED_FACTOR * wanted {
                image = image.thumbnail_exact(REDUCED_FACTOR * width, REDUCED_FACTOR * height);
            }
            [width, height]
        }
    };

    let filter = match preprocessing.interpolation {
        Interpolation::Bilinear => FilterType::Triangle,
        Interpolation::Bicubic => FilterType::CatmullRom,
    };
    if resizing != Resizing::Timm {
        // Pillow and torchvision resize the rows first, and round them. Stored models of timm keep
        // their single rounding.
        image = image.resize_exact(width, image.height(), filter);
    }

    let square = centre(
        &image.resize_exact(width, height, filter),
        [size; 2],
        resizing,
    );
    let (pixels, _) = square.as_bytes().as_chunks::<3>();

    for (channel, out) in (0..3).zip(out.chunks_exact_mut(pixels.len())) {
        for (out, pixel) in out.iter_mut().zip(pixels) {
            *out = pixel[channel];
        }
    }

    Ok(())
}

fn centre(image: &DynamicImage, [width, height]: [u32; 2], resizing: Resizing) -> DynamicImage {
    let margin = |all: u32, kept: u32| match resizing {
        Resizing::Timm => (f64::from(all - kept) / 2.0).round_ties_even() as u32,
        Resizing::Transformers | Resizing::Stretched => (all - kept) / 2,
    };
    let left = margin(image.width(), width);
    let top = margin(image.height(), height);
    image.crop_imm(left, top, width, height)
}

/// A PNG image as an address for a web page.
///
/// - `value`: for a channel (red, green or blue) and the number of a pixel, from 0 to 1.
pub(crate) fn data_url(
    [height, width]: [u32; 2],
    value: impl Fn(usize, usize) -> f64,
) -> Option<String> {
    let values = (0..3 * (height * width) as usize).map(|at| value(at % 3, at / 3));
    let bytes = values.map(|value| (value * 255.0).round() as u8).collect();
    let image = RgbImage::from_raw(width, height, bytes)?;
    let mut png = Cursor::new(Vec::new());
    image.write_to(&mut png, ImageFormat::Png).ok()?;
    let encoded = BASE64_STANDARD.encode(png.into_inner());
    Some(format!("data:image/png;base64,{encoded}"))
}

#[cfg(test)]
pub(crate) mod tests {
    #![allow(clippy::unwrap_used)]
    use image::{Rgb, Rgba, RgbaImage};

    use super::*;

    pub(crate) fn encoded(image: impl Into<DynamicImage>, format: ImageFormat) -> Vec<u8> {
        let mut bytes = Cursor::new(Vec::new());
        image.into().write_to(&mut bytes, format).unwrap();
        bytes.into_inner()
    }

    #[test]
    fn transparent_parts_are_white() {
        let image = RgbaImage::from_fn(3, 1, |x, _| Rgba([0, 100, 255, [0, 51, 255][x as usize]]));
        let found = decode(&encoded(image, ImageFormat::Png)).unwrap();
        assert_eq!(*found, [255, 255, 255, 204, 224, 255, 0, 100, 255]);
    }

    #[test]
    fn no_beginning_of_an_image_is_taken_for_the_whole() {
        let image = RgbImage::from_fn(16, 16, |x, y| Rgb([(x * y) as u8, 7, (9 * x) as u8]));
        for format in [ImageFormat::Jpeg, ImageFormat::Png, ImageFormat::WebP] {
            let bytes = encoded(image.clone(), format);
            let whole = decode(&bytes).unwrap();
            for length in 0..bytes.len() {
                let part = decode(&bytes[..length]);
                assert!(
                    part.is_err() || part == Ok(whole.clone()),
                    "{format:?} {length}"
                );
            }
            assert_eq!(decode(&[&bytes[..], b"more"].concat()), Ok(whole));
        }
    }

    #[test]
    fn stretching_keeps_both_ends_of_any_shape() {
        let preprocessing = ImagePreprocessing {
            resizing: Resizing::Stretched,
            ..ImagePreprocessing::plain(8)
        };
        for (width, height) in [(16, 1), (16, 3_000), (5_000, 1), (600, 60)] {
            let colour = |x, _| Rgb([if 2 * x < width { 10 } else { 200 }; 3]);
            let bytes = encoded(RgbImage::from_fn(width, height, colour), ImageFormat::Png);
            let mut out = [0; 3 * 64];
            write_square(&bytes, &preprocessing, &mut out).unwrap();
            assert_eq!([out[0], out[63]], [10, 200], "{width} {height}");
        }
    }

    #[test]
    fn the_centre_of_any_shape_is_used() {
        let preprocessing = ImagePreprocessing::plain(8);
        for (width, height) in [(1, 1), (8, 24), (4, 3_000), (5_000, 4), (600, 60)] {
            let is_near = |at: u32, side: u32| (2 * at + 1).abs_diff(side) <= 2 * width.min(height);
            let colour = |x, y| {
                if is_near(x, width) && is_near(y, height) {
                    Rgb([10, 20, 30])
                } else {
                    Rgb([255; 3])
                }
            };
            let bytes = encoded(RgbImage::from_fn(width, height, colour), ImageFormat::Png);
            let mut out = [0; 3 * 64];
            write_square(&bytes, &preprocessing, &mut out).unwrap();
            assert_eq!(
                [out[27], out[64 + 27], out[128 + 27]],
                [10, 20, 30],
                "{width} {height}"
            );
        }
    }
}
