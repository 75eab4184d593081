//! The blobs that were uploaded with a spec.
//!
//! The patterns here have no `..`, so a new field or kind of model does not compile until it is
//! decided whether it refers to blobs. A spec has no other blobs, because `data` otherwise names a
//! version of a dataset, which has its own references.

use super::{ModelSpec, PretrainedSpec, Program, Spec};
use crate::dataset::BlobRef;
use crate::id::Digest;
use crate::network::Network;

impl Spec {
    /// The digests of [`Spec::blob_refs`].
    pub fn blobs(&self) -> Vec<Digest> {
        self.blob_refs().iter().map(|blob| blob.digest).collect()
    }

    /// The files and the image of a program, pretrained networks, and what the trials start from.
    #[rustfmt::skip]
    pub fn blob_refs(&self) -> Vec<BlobRef> {
        let Spec {
            program, model, data, continuation,
            name: _, trials: _, task: _, loss: _, optimizer: _, schedule: _, train: _, objective: _, search: _, resources: _,
            limits: _, checkpoint: _, retry: _, tracking: _, step: _,
        } = self;
        let files = program.iter().flat_map(|program| of_program(program));
        let networks = data.iter().flat_map(|data| data.networks()).flat_map(|network| network.blobs());
        files.chain(of_model(model)).chain(networks).chain(continuation.blobs()).collect()
    }
}

impl Network {
    #[rustfmt::skip]
    pub fn blobs(&self) -> impl Iterator<Item = BlobRef> {
        let Network { weights, tokenizer, source: _, license: _, features_in_bf16: _, architecture: _ } = self;
        std::iter::once(*weights).chain(*tokenizer)
    }
}

#[rustfmt::skip]
fn of_program(program: &Program) -> impl Iterator<Item = BlobRef> {
    let Program {
        archive, image_file,
        command: _, files: _, setup: _, env: _, secrets: _, serve: _, by_steps: _, pauses: _, env_names: _, keep: _, metrics: _, image: _,
        image_digest: _, groups: _, checkpoint_files: _, tensorboard: _, workdir: _, data_files: _, streams: _, build: _,
        checkpoint_every: _, reads_in_place: _, wandb: _, parameter_file: _, dots_exponents: _,
        here: _, account: _, console: _, runs_once: _, idle_limit: _, project_folder: _, never_resumes: _,
    } = program;
    archive.iter().chain(image_file).copied()
}

#[rustfmt::skip]
fn of_model(model: &ModelSpec) -> Vec<BlobRef> {
    match model {
        ModelSpec::Pretrained(PretrainedSpec { network, name: _, train: _, dropout: _, lora: _ }) => {
            network.iter().flat_map(|network| network.blobs()).collect()
        }
        ModelSpec::Llama { tokenizer_file, layers: _, heads: _, width: _, tokenizer: _ } => {
            tokenizer_file.iter().map(|tokenizer| tokenizer.file).collect()
        }
        ModelSpec::Linear
        | ModelSpec::Mlp { hidden: _, activation: _, dropout: _, norm: _ }
        | ModelSpec::Cnn { channels: _, kernel: _, hidden: _, activation: _, dropout: _, norm: _ }
        | ModelSpec::Transformer { layers: _, heads: _, width: _, dropout: _ }
        | ModelSpec::Custom { name: _, options: _ }
        | ModelSpec::Noop { x: _, sleep_ms: _ }
        | ModelSpec::Trees(_) => Vec::new(),
    }
}
