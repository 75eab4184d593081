//! The Open Inference Protocol over gRPC, on the same port.

use std::collections::BTreeMap;

use bonfire_data::ModelColumns;
use bonfire_proto::inference::grpc_inference_service_server::{
    GrpcInferenceService, GrpcInferenceServiceServer,
};
use bonfire_proto::inference::infer_parameter::ParameterChoice;
use bonfire_proto::inference::model_infer_response::InferOutputTensor;
use bonfire_proto::inference::model_metadata_response::TensorMetadata;
use bonfire_proto::inference::{
    InferParameter, InferTensorContents, ModelInferRequest, ModelInferResponse,
    ModelMetadataRequest, ModelMetadataResponse, ModelReadyRequest, ModelReadyResponse,
    ServerLiveRequest, ServerLiveResponse, ServerMetadataRequest, ServerMetadataResponse,
    ServerReadyRequest, ServerReadyResponse,
};
use http::StatusCode;
use serde_json::Value;
use tonic::{Code, Request, Response, Status};

use super::limits::check_id;
use super::tensors::read::{
    ExpectedInputs, TOO_MANY_VALUES, bytes_value, decode, decode_content, float,
};
use super::tensors::{self, InferRequest, Tensor};
use super::versions::Prediction;
use super::{BODY_BYTES_MAX, ModelPath, Problem, Server, requested_versions};

pub const PATH: &str = "/inference.GRPCInferenceService/{*call}";

pub fn service(server: Server) -> GrpcInferenceServiceServer<Server> {
    GrpcInferenceServiceServer::new(server)
        .max_decoding_message_size(BODY_BYTES_MAX)
        .max_encoding_message_size(usize::MAX)
}

impl From<Problem> for Status {
    fn from(problem: Problem) -> Status {
        let code = match problem.status {
            StatusCode::NOT_FOUND => Code::NotFound,
            StatusCode::BAD_REQUEST => Code::InvalidArgument,
            StatusCode::SERVICE_UNAVAILABLE => Code::Unavailable,
            StatusCode::GATEWAY_TIMEOUT => Code::DeadlineExceeded,
            _ => Code::Internal,
        };
        Status::new(code, problem.text)
    }
}

/// At most `values_max` values of a tensor, from the field for its data type.
fn values_of(contents: InferTensorContents, values_max: usize) -> Result<Vec<Value>, String> {
    let texts = contents.bytes_contents.iter();
    let values: Vec<Value> = texts
        .map(|bytes| bytes_value(bytes))
        .chain(contents.bool_contents.into_iter().map(Value::from))
        .chain(contents.int_contents.into_iter().map(Value::from))
        .chain(contents.int64_contents.into_iter().map(Value::from))
        .chain(contents.uint_contents.into_iter().map(Value::from))
        .chain(contents.uint64_contents.into_iter().map(Value::from))
        .chain(contents.fp32_contents.into_iter().map(f64::from).map(float))
        .chain(contents.fp64_contents.into_iter().map(float))
        .take(values_max + 1)
        .collect();
    if values.len() > values_max {
        Err(TOO_MANY_VALUES.to_owned())
    } else {
        Ok(values)
    }
}

fn read(request: ModelInferRequest, model: &ModelColumns) -> Result<InferRequest, String> {
    check_id(&request.id)?;
    let mut raw = request.raw_input_contents.into_iter();
    let mut expected = ExpectedInputs::of(model);
    let mut inputs = Vec::new();
    for input in request.inputs {
        let shape: Option<Vec<usize>> = input
            .shape
            .iter()
            .map(|side| usize::try_from(*side).ok())
            .collect();
        let shape = shape.unwrap_or_default();
        let values_max = expected.check(&input.name, &shape)?;
        let data = match raw.next() {
            Some(bytes) => decode(&input.datatype, &bytes, values_max),
            None => values_of(input.contents.unwrap_or_default(), values_max),
        };
        let content_type = input.parameters.get("content_type");
        let content_type = match content_type.and_then(|p| p.parameter_choice.as_ref()) {
            Some(ParameterChoice::StringParam(text)) => Some(text.as_str()),
            _ => None,
        };
        let data = data
            .and_then(|data| decode_content(content_type, data))
            .map_err(|e| format!("the input {}: {e}", input.name))?;

        inputs.push(Tensor {
            name: input.name,
            datatype: input.datatype,
            shape,
            data,
        });
    }

    Ok(InferRequest {
        id: Some(request.id),
        inputs,
        outputs: request
            .outputs
            .into_iter()
            .map(|output| (output.name, true))
            .collect(),
        is_binary: true,
    })
}

#[tonic::async_trait]
impl GrpcInferenceService for Server {
    async fn server_live(
        &self,
        _: Request<ServerLiveRequest>,
    ) -> Result<Response<ServerLiveResponse>, Status> {
        Ok(Response::new(ServerLiveResponse { live: true }))
    }

    async fn server_ready(
        &self,
        _: Request<ServerReadyRequest>,
    ) -> Result<Response<ServerReadyResponse>, Status> {
        let ready = self.is_ready();
        Ok(Response::new(ServerReadyResponse { ready }))
    }

    async fn model_ready(
        &self,
        request: Request<ModelReadyRequest>,
    ) -> Result<Response<ModelReadyResponse>, Status> {
        let ModelReadyRequest { name, version } = request.into_inner();
        let ready =
            self.is_ready() && requested_versions(self, &ModelPath { name, version }).is_ok();
        Ok(Response::new(ModelReadyResponse { ready }))
    }

    async fn server_metadata(
        &self,
        _: Request<ServerMetadataRequest>,
    ) -> Result<Response<ServerMetadataResponse>, Status> {
        Ok(Response::new(ServerMetadataResponse {
            name: "bonfire".to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            extensions: vec!["binary_tensor_data".to_owned()],
        }))
    }

    async fn model_metadata(
        &self,
        request: Request<ModelMetadataRequest>,
    ) -> Result<Response<ModelMetadataResponse>, Status> {
        let ModelMetadataRequest { name, version } = request.into_inner();
        let model = requested_versions(self, &ModelPath { name, version })?
            .current
            .model;
        let metadata = tensors::metadata(&self.name, &model);
        let tensor = |metadata: &Value| TensorMetadata {
            name: metadata["name"].as_str().unwrap_or_default().to_owned(),
            datatype: metadata["datatype"].as_str().unwrap_or_default().to_owned(),
            shape: metadata["shape"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(Value::as_i64)
                .collect(),
        };

        let tensors = |direction: &str| {
            metadata[direction]
                .as_array()
                .into_iter()
                .flatten()
                .map(tensor)
                .collect()
        };

        Ok(Response::new(ModelMetadataResponse {
            name: self.name.to_string(),
            versions: vec![model.version.clone()],
            platform: metadata["platform"].as_str().unwrap_or_default().to_owned(),
            inputs: tensors("inputs"),
            outputs: tensors("outputs"),
        }))
    }

    async fn model_infer(
        &self,
        request: Request<ModelInferRequest>,
    ) -> Result<Response<ModelInferResponse>, Status> {
        let mut request = request.into_inner();
        let name = std::mem::take(&mut request.model_name);
        let version = std::mem::take(&mut request.model_version);
        let versions = requested_versions(self, &ModelPath { name, version })?;
        let current = &versions.current.model;
        let infer = read(request, &current.columns).map_err(Problem::bad_request)?;
        let rows = infer.rows(current).map_err(Problem::bad_request)?;
        let prediction = versions.predict(rows).await?;

        if let Some(id) = infer.id.as_ref().filter(|id| !id.is_empty()) {
            self.recent.put(id, &prediction);
        }

        let tensors = infer.outputs(&prediction).map_err(Problem::bad_request)?;
        // Some clients read numbers only from the raw contents.
        let raw_output_contents = tensors
            .iter()
            .map(|(tensor, _)| tensors::encode(tensor).into())
            .collect();

        let output = |(tensor, _): (Tensor, bool)| InferOutputTensor {
            name: tensor.name,
            datatype: tensor.datatype,
            shape: tensor
                .shape
                .iter()
                .map(|side| i64::try_from(*side).unwrap_or(i64::MAX))
                .collect(),
            ..InferOutputTensor::default()
        };

        let Prediction { model, notes, .. } = prediction;
        let mut parameters = BTreeMap::new();
        if !notes.is_empty() {
            let parameter_choice = Some(ParameterChoice::StringParam(notes.join("\n")));
            parameters.insert("notes".to_owned(), InferParameter { parameter_choice });
        }

        Ok(Response::new(ModelInferResponse {
            model_name: self.name.to_string(),
            model_version: model.version.clone(),
            id: infer.id.unwrap_or_default(),
            outputs: tensors.into_iter().map(output).collect(),
            raw_output_contents,
            parameters,
        }))
    }
}
