//! Reads Kafka topics: from the first unread message of each partition to the newest one at the
//! start.

mod connect;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use bonfire_client::Error;
use rdkafka::consumer::Consumer;
use rdkafka::error::KafkaError;
use rdkafka::{Message, Offset, TopicPartitionList};
use tokio_util::sync::CancellationToken;

use self::connect::{Client, connect, is_temporary, partitions, refused};
use super::messages::Messages;
use super::{FetchOptions, Fetched, Remote};

const TIMEOUT: Duration = Duration::from_secs(15);
/// How often the thread checks whether it should end.
const POLL_PAUSE: Duration = Duration::from_millis(200);
/// Reading fails after this time without a message.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(60);

pub async fn fetch(
    remote: &Remote,
    folder: &Path,
    options: &FetchOptions,
) -> Result<Fetched, Error> {
    let stop = CancellationToken::new();
    // The thread stops reading when this future is dropped.
    let _guard = stop.clone().drop_guard();
    let remote = remote.clone();
    let folder = folder.to_owned();
    let options = options.clone();
    let read = tokio::task::spawn_blocking(move || {
        let (consumer, topic) = connect(&remote)?;
        let reader = TopicReader {
            remote: &remote,
            consumer,
            topic,
        };
        reader.read(&folder, &options, &stop)
    });
    read.await.map_err(|e| Error::failed(e.to_string()))?
}

/// For each partition: the first message to read, and the one after the last.
type Ranges = BTreeMap<i32, (u64, u64)>;

struct TopicReader<'a> {
    remote: &'a Remote,
    consumer: Client,
    topic: String,
}

impl TopicReader<'_> {
    fn read(
        &self,
        folder: &Path,
        options: &FetchOptions,
        stop: &CancellationToken,
    ) -> Result<Fetched, Error> {
        let (cluster, ranges) = self.ranges(options)?;
        let mut messages = Messages::create(self.remote, folder, options)?;
        let mut unfinished: BTreeMap<i32, u64> = ranges
            .iter()
            .filter(|(_, (start, end))| start < end)
            .map(|(id, (_, end))| (*id, *end))
            .collect();
        let mut list = TopicPartitionList::new();
        for partition in unfinished.keys() {
            let start = i64::try_from(ranges[partition].0).unwrap_or(i64::MAX);
            let added = list.add_partition_offset(&self.topic, *partition, Offset::Offset(start));
            added.map_err(|e| self.refused(&e))?;
        }

        let assigned = self.consumer.assign(&list);
        assigned.map_err(|e| self.refused(&e))?;
        let mut last_message = Instant::now();
        while !unfinished.is_empty() {
            if stop.is_cancelled() {
                return Err(Error::failed("interrupted"));
            }

            let message = match self.consumer.poll(POLL_PAUSE) {
                Some(Ok(message)) => message,
                // The last offsets may have no message, for example after an aborted transaction.
                Some(Err(KafkaError::PartitionEOF(partition))) => {
                    unfinished.remove(&partition);
                    continue;
                }
                // After other errors, the client reconnects by itself.
                Some(Err(error)) if !is_temporary(&error) => {
                    return Err(self.refused(&error));
                }
                _ if last_message.elapsed() > SILENCE_TIMEOUT => {
                    let failure = Error::unreachable("the server sends no messages");
                    return Err(failure.context(self.remote.display_name()));
                }
                _ => continue,
            };

            last_message = Instant::now();
            let partition = message.partition();
            let offset = message.offset().unsigned_abs();
            let Some(end) = unfinished.get(&partition).copied() else {
                continue;
            };

            if offset < end {
                let description = || format!("partition {partition}, message {offset}");
                let value = message.payload().unwrap_or_default();
                messages.add(value, message.key(), description)?;
            }

            if offset + 1 >= end {
                unfinished.remove(&partition);
            }
        }

        let next = ranges.into_values().map(|(start, end)| start.max(end));
        messages.finish(cluster, next.collect())
    }

    fn refused(&self, error: &KafkaError) -> Error {
        refused(&self.consumer, error).context(self.remote.display_name())
    }

    /// The id of the cluster, and the messages to read.
    fn ranges(&self, options: &FetchOptions) -> Result<(String, Ranges), Error> {
        let partitions = partitions(self.remote, &self.consumer, &self.topic)?;
        let mut since = options.stream();
        let earlier = since.map_or("", |since| &since.made);
        let cluster = self
            .consumer
            .client()
            .fetch_cluster_id(TIMEOUT)
            .unwrap_or_else(|| earlier.to_owned());
        if !earlier.is_empty() && cluster != earlier {
            let text = "the topic is on another cluster than before: all its messages are read";
            self.remote.note(text, options.reporter);
            since = None;
        }

        let mut ranges = BTreeMap::new();
        for partition in partitions {
            let watermarks = self
                .consumer
                .fetch_watermarks(&self.topic, partition, TIMEOUT);
            let (first, end) = watermarks.map_err(|e| self.refused(&e))?;
            let first = first.unsigned_abs();
            let end = end.unsigned_abs();
            let at = usize::try_from(partition).unwrap_or_default();
            let mut start = since.map_or(first, |position| position.next(at));
            if start > end {
                options.reporter.note(&format!(
                    "{}: partition {partition} has fewer messages than were read before, so the topic was created again: all its messages are read",
                    self.remote.display_name()
                ));
                start = first;
            }
            let what = format!("partition {partition}, message");
            self.remote.note_gap(&what, start, first, options.reporter);
            ranges.insert(partition, (start.max(first), end));
        }

        Ok((cluster, ranges))
    }
}
