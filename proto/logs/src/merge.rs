//! Merges the streams of several nodes into one of the same format.

use crate::record::{Event, Line, Record};
use futures_util::future::join_all;
use futures_util::stream::{self, BoxStream, Stream, StreamExt as _};

type Records = BoxStream<'static, Record>;

/// Holds one line of each stream at a time. Lines after [`Event::CaughtUp`] pass in the order of their arrival.
pub fn merge(streams: Vec<Records>) -> impl Stream<Item = Record> + Send {
    let inputs: Vec<_> = streams.into_iter().map(|records| Input { records, head: Head::Unread }).collect();

    let steps = stream::unfold(Some(inputs), async |inputs| {
        let mut inputs: Vec<Input> = inputs?;
        if let Some(records) = step(&mut inputs).await {
            return Some((stream::iter(records).left_stream(), Some(inputs)));
        }

        let open = inputs.into_iter().filter(|input| input.head == Head::CaughtUp).map(|input| input.records);
        let rest = stream::iter([Record::Event(Event::CaughtUp)]).chain(stream::select_all(open));
        Some((rest.boxed().right_stream(), None))
    });
    steps.flatten()
}

struct Input {
    records: Records,
    head: Head,
}

#[derive(PartialEq)]
enum Head {
    Unread,
    Line(Line),
    CaughtUp,
    Ended,
}

/// The next records, or `None` once no stream has earlier lines left.
async fn step(inputs: &mut [Input]) -> Option<Vec<Record>> {
    if inputs.iter().any(|input| input.head == Head::Unread) {
        let unread: Vec<_> = inputs.iter_mut().filter(|input| input.head == Head::Unread).map(Input::read).collect();
        return Some(join_all(unread).await.into_iter().flatten().collect());
    }

    let times = inputs.iter().enumerate().filter_map(|(at, input)| match &input.head {
        Head::Line(line) => Some((line.time, at)),
        _ => None,
    });
    let (_, earliest) = times.min()?;
    match std::mem::replace(&mut inputs[earliest].head, Head::Unread) {
        Head::Line(line) => Some(vec![Record::Line(line)]),
        _ => None,
    }
}

impl Input {
    /// Reads one record, and returns it unless it has to wait for its turn.
    async fn read(&mut self) -> Option<Record> {
        self.head = match self.records.next().await {
            Some(Record::Line(line)) => Head::Line(line),
            Some(Record::Event(Event::CaughtUp)) => Head::CaughtUp,
            None => Head::Ended,
            other => return other,
        };
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::line;

    #[tokio::test]
    async fn orders_earlier_lines_and_does_not_hold_back_later_ones() {
        let at = |second, uid| Record::Line(line(second, uid, "c"));
        let caught_up = || Record::Event(Event::CaughtUp);
        let lost = Record::Event(Event::Unavailable { node: "c".into(), reason: "down".into() });

        let quiet = stream::iter([at(1, "a"), at(4, "a"), caught_up()]).chain(stream::pending());
        let busy = stream::iter([at(2, "b"), at(5, "b"), caught_up(), at(9, "b")]);
        let broken = stream::iter([at(3, "c"), lost.clone()]);
        let merged: Vec<_> = merge(vec![quiet.boxed(), busy.boxed(), broken.boxed()]).take(8).collect().await;

        assert_eq!(merged, [at(1, "a"), at(2, "b"), at(3, "c"), lost, at(4, "a"), at(5, "b"), caught_up(), at(9, "b")]);
        assert_eq!(merge(Vec::new()).collect::<Vec<_>>().await, [caught_up()]);
    }
}
