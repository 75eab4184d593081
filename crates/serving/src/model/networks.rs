//! The pretrained networks of `data.embed`. A model needs no other file than its weights, so these
//! have the files of the networks at their end, each as a tensor of bytes.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bonfire_client::{Client, Error};
use bonfire_data::{ColumnNetwork, Tokenizer};
use bonfire_domain::Digest;
use bonfire_domain::dataset::{BlobRef, Embedded, Encoding};
use bonfire_domain::spec::{DataSpec, DeviceSpec, Precision};
use bonfire_engine::BatchInput;
use bonfire_engine::pretrained::Frozen;
use safetensors::SafeTensors;
use serde_json::{Map, Value, json};

/// The name of a file's tensor is this, followed by its digest.
const PREFIX: &str = "network.";

/// Adds the files of the networks to the weights of a checkpoint.
///
/// # Errors
/// A file is missing or damaged.
pub async fn attach(client: &Client, data: &DataSpec, weights: &[u8]) -> Result<Vec<u8>, Error> {
    let blobs: BTreeSet<BlobRef> = data.networks().flat_map(|one| one.blobs()).collect();
    let (mut header, values) =
        split(weights).ok_or_else(|| Error::failed("the weights are damaged"))?;
    let mut end = values.len() as u64;
    for blob in &blobs {
        let entry = json!({ "dtype": "U8", "shape": [blob.bytes], "data_offsets": [end, end + blob.bytes] });
        header.insert(name_of(blob.digest), entry);
        end += blob.bytes;
    }
    let mut all = join(header, values);
    for blob in blobs {
        let content = client
            .fleet
            .blobs()
            .get(blob.digest, blob.bytes)
            .await
            .map_err(|e| Error::from(e).context("the pretrained network"))?;
        all.extend_from_slice(&content);
    }
    Ok(all)
}

/// The weights as they were before [`attach`].
pub fn detach(weights: &[u8]) -> Cow<'_, [u8]> {
    let detached = || {
        let (_, layout) = SafeTensors::read_metadata(weights).ok()?;
        let files = layout
            .tensors()
            .into_iter()
            .filter(|(name, _)| name.starts_with(PREFIX));
        let end = files.map(|(_, tensor)| tensor.data_offsets.0).min()?;
        let (mut header, values) = split(weights)?;
        header.retain(|name, _| !name.starts_with(PREFIX));
        Some(join(header, values.get(..end)?))
    };
    detached().map_or(Cow::Borrowed(weights), Cow::Owned)
}

/// The network of each column that has one. Columns with the same network and input share its
/// weights.
///
/// # Errors
/// The weights lack a file, or it is damaged.
pub fn open(
    data: &DataSpec,
    encodings: &[Encoding],
    weights: &[u8],
) -> Result<BTreeMap<String, ColumnNetwork>, String> {
    let mut networks = BTreeMap::new();
    let mut bodies = Vec::new();
    for Embedded { input, .. } in encodings.iter().filter_map(Encoding::embedded) {
        let column = input.column();
        let lacks = || format!("it lacks the network of column {column:?}");
        let tensors = SafeTensors::deserialize(weights).map_err(|e| e.to_string())?;
        let file = |digest: Digest| {
            let tensor = tensors.tensor(&name_of(digest));
            tensor.map(|tensor| tensor.data()).map_err(|_| lacks())
        };
        let network = data
            .embed
            .get(column)
            .and_then(|one| one.network.as_deref());
        let (network, shape) = network.zip(input.input()).ok_or_else(lacks)?;

        let key = (network, shape);
        let body: Arc<Frozen> = match bodies.iter().find(|(other, _)| *other == key) {
            Some((_, body)) => Arc::clone(body),
            None => {
                let weights = file(network.weights.digest)?;
                let body = Frozen::open(
                    &network.architecture,
                    &key.1,
                    weights,
                    &DeviceSpec::Cpu,
                    Precision::F32,
                );
                Arc::new(body.map_err(|e| e.to_string())?)
            }
        };
        bodies.push((key, Arc::clone(&body)));

        let tokenizer = match &**input {
            Encoding::Tokens {
                context, tokenizer, ..
            } => Some(Tokenizer::new(file(*tokenizer)?, *context).map_err(|e| e.to_string())?),
            _ => None,
        };

        let compute = Arc::new(move |input: &BatchInput, rows: usize| {
            body.features(input, rows).map_err(|e| e.to_string())
        });
        networks.insert(column.to_owned(), ColumnNetwork { tokenizer, compute });
    }

    Ok(networks)
}

fn name_of(digest: Digest) -> String {
    format!("{PREFIX}{}", digest.hex())
}

/// The header of a safetensors file, and the values of its tensors. The library would write the
/// header back in a random order.
fn split(file: &[u8]) -> Option<(Map<String, Value>, &[u8])> {
    let (length, rest) = file.split_first_chunk::<8>()?;
    let (header, values) =
        rest.split_at_checked(usize::try_from(u64::from_le_bytes(*length)).ok()?)?;
    Some((serde_json::from_slice(header).ok()?, values))
}

fn join(header: Map<String, Value>, values: &[u8]) -> Vec<u8> {
    let mut header = Value::Object(header).to_string().into_bytes();
    header.resize(header.len().next_multiple_of(8), b' ');
    [&(header.len() as u64).to_le_bytes()[..], &header, values].concat()
}
