//! Reads how an image processor of transformers prepares images.

use super::config::{ConfigFiles, Settings};
use super::{ImagePreprocessing, Interpolation, Resizing};
use crate::excerpt;

pub const PREPROCESSOR: &str = "preprocessor_config.json";

/// Pillow's numbers for its filters.
pub(super) const BILINEAR: u32 = 2;
pub(super) const BICUBIC: u32 = 3;
/// From this size on, ConvNeXt's processor stretches images instead of cropping them.
const CONVNEXT_STRETCHED: u32 = 384;

/// The defaults of a kind of processor.
struct Processor {
    name: &'static str,
    size: u32,
    /// Whether a single number for the size means both sides, and not the shorter one.
    is_square: bool,
    crops: bool,
    filter: u32,
    mean: [f64; 3],
    std: [f64; 3],
}

#[rustfmt::skip]
const PROCESSORS: [Processor; 3] = [
    Processor { name: "ViT", size: 224, is_square: true, crops: false, filter: BILINEAR, mean: [0.5; 3], std: [0.5; 3] },
    Processor { name: "ConvNext", size: 384, is_square: false, crops: false, filter: BICUBIC, mean: [0.5; 3], std: [0.5; 3] },
    Processor {
        name: "Bit", size: 224, is_square: false, crops: true, filter: BICUBIC,
        mean: [0.481_454_66, 0.457_827_5, 0.408_210_73], std: [0.268_629_54, 0.261_302_58, 0.275_777_11],
    },
];

/// - `usual`: the processor of the family, for a file that names none.
pub(super) fn read(files: &ConfigFiles, usual: &str) -> Result<ImagePreprocessing, String> {
    let settings = files.file(PREPROCESSOR);
    if settings.values.is_null() {
        return Err(format!(
            "it has no {PREPROCESSOR}, which says how images are resized"
        ));
    }

    let keys = ["image_processor_type", "feature_extractor_type"];
    let name = keys
        .iter()
        .find_map(|key| settings.values[key].as_str())
        .unwrap_or(usual);
    let is_named = |processor: &&Processor| {
        let rest = name.strip_prefix(processor.name);
        matches!(
            rest,
            Some(
                "" | "ImageProcessor"
                    | "ImageProcessorFast"
                    | "ImageProcessorPil"
                    | "FeatureExtractor"
            )
        )
    };

    let processor = PROCESSORS
        .iter()
        .find(is_named)
        .ok_or_else(|| format!("its images are prepared by {}", excerpt(name)))?;
    settings.expect("do_resize", true)?;
    settings.expect("do_pad", false)?;
    let (size, resized, resizing) = sides(settings, processor)?;

    let (mean, std) = if settings.get("do_normalize", Some(true))? {
        (
            colours(settings, "image_mean", processor.mean)?,
            colours(settings, "image_std", processor.std)?,
        )
    } else {
        ([0.0; 3], [1.0; 3])
    };

    // The value of white before it is standardised. Here it is always 1.
    let white = if settings.get("do_rescale", Some(true))? {
        255.0 * settings.get::<f64>("rescale_factor", Some(1.0 / 255.0))?
    } else {
        255.0
    };

    let white = if (white - 1.0).abs() < 1e-9 {
        1.0
    } else {
        white
    };

    let preprocessing = ImagePreprocessing {
        size,
        crop: f64::from(size) / f64::from(resized),
        resizing,
        interpolation: match settings.get("resample", Some(processor.filter))? {
            BILINEAR => Interpolation::Bilinear,
            BICUBIC => Interpolation::Bicubic,
            _ => return Err(settings.unsupported("resample")),
        },
        mean: mean.map(|mean| mean / white),
        std: std.map(|std| std / white),
    };

    if white > 0.0 && preprocessing.is_valid() {
        Ok(preprocessing)
    } else {
        Err(format!(
            "{PREPROCESSOR} has sizes or factors that cannot be used"
        ))
    }
}

/// The side of the square that the network reads, and the shorter side of the image from which it
/// is cut.
fn sides(settings: Settings<'_>, processor: &Processor) -> Result<(u32, u32, Resizing), String> {
    let size = settings.group("size");
    let (side, is_square) = if size.values["shortest_edge"].is_null() {
        let has_two = size.values.is_object() || size.values.is_array();
        let is_square = has_two || settings.get("default_to_square", Some(processor.is_square))?;
        (settings.square("size", processor.size)?, is_square)
    } else if size.values["longest_edge"].is_null() {
        (size.get("shortest_edge", None)?, false)
    } else {
        return Err(settings.unsupported("size"));
    };

    if processor.name == "ConvNext" {
        settings.expect("do_center_crop", false)?;
        let crop: f64 = settings.get("crop_pct", Some(0.875))?;
        return match side {
            _ if is_square => Err(settings.unsupported("size")),
            CONVNEXT_STRETCHED.. => Ok((side, side, Resizing::Stretched)),
            _ => Ok((
                side,
                (f64::from(side) / crop) as u32,
                Resizing::Transformers,
            )),
        };
    }

    match (
        settings.get("do_center_crop", Some(processor.crops))?,
        is_square,
    ) {
        (true, true) => Ok((
            settings.square("crop_size", 224)?,
            side,
            Resizing::Stretched,
        )),
        (true, false) => Ok((
            settings.square("crop_size", 224)?,
            side,
            Resizing::Transformers,
        )),
        (false, true) => Ok((side, side, Resizing::Stretched)),
        (false, false) => Err(format!("{PREPROCESSOR} does not make images square")),
    }
}

/// A number for each colour, or one for all.
fn colours(settings: Settings<'_>, key: &str, default: [f64; 3]) -> Result<[f64; 3], String> {
    match settings.values[key].as_f64() {
        Some(value) => Ok([value; 3]),
        None => settings.get(key, Some(default)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn read_as(usual: &str, settings: Value) -> Result<ImagePreprocessing, String> {
        read(
            &ConfigFiles([(PREPROCESSOR.to_owned(), settings)].into()),
            usual,
        )
    }

    #[test]
    fn a_size_means_what_it_means_to_its_processor() {
        let cropped = Resizing::Transformers;
        let stretched = Resizing::Stretched;
        for (usual, settings, expected) in [
            ("ViT", json!({ "size": 64 }), (64, 1.0, stretched)),
            (
                "ViT",
                json!({ "size": 64, "do_center_crop": true, "crop_size": 48 }),
                (48, 0.75, stretched),
            ),
            ("Bit", json!({ "size": 256 }), (224, 0.875, cropped)),
            (
                "ViT",
                json!({ "size": 224, "feature_extractor_type": "ConvNextFeatureExtractor" }),
                (224, 0.875, cropped),
            ),
            ("ConvNext", json!({}), (384, 1.0, stretched)),
        ] {
            let found =
                read_as(usual, settings).map(|found| (found.size, found.crop, found.resizing));
            assert_eq!(found, Ok(expected));
        }
    }

    #[test]
    fn what_cannot_be_obeyed_is_refused() {
        for (settings, expected) in [
            (Value::Null, "it has no preprocessor_config.json"),
            (
                json!({ "size": { "height": 32, "width": 64 } }),
                "sets size to",
            ),
            (
                json!({ "size": { "shortest_edge": 32 } }),
                "does not make images square",
            ),
            (json!({ "resample": 1 }), "sets resample to 1"),
            (json!({ "rescale_factor": 0 }), "cannot be used"),
            (
                json!({ "image_processor_type": "ViTMatteImageProcessor" }),
                "prepared by ViTMatte",
            ),
        ] {
            let found = read_as("ViT", settings);
            assert!(
                found.as_ref().is_err_and(|why| why.contains(expected)),
                "{found:?}"
            );
        }
    }
}
