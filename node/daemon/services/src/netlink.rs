//! Lists of the kernel's interfaces and addresses.

use futures::{Stream, StreamExt as _};
use rtnetlink::Error;
use rtnetlink::proto::NetlinkProtoError;

/// Maximum number of attempts to read a list that keeps changing.
const ATTEMPTS: u32 = 10;

/// Reads the answer to `request`. The kernel interrupts a list that changes, as it does whenever a container starts.
pub async fn list<T, S>(request: impl Fn() -> S) -> Result<Vec<T>, Error>
where
    S: Stream<Item = Result<T, Error>>,
{
    for _ in 0..ATTEMPTS {
        let entries: Vec<_> = request().collect().await;
        // An exotic interface must not hide the others.
        let readable = entries.into_iter().filter(|entry| {
            !matches!(
                entry,
                Err(Error::NetlinkProtoError(
                    NetlinkProtoError::MalformedMessage { .. }
                ))
            )
        });
        match readable.collect() {
            Err(Error::IncompleteDump) => {}
            result => return result,
        }
    }
    Err(Error::IncompleteDump)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::stream;

    use super::*;

    #[tokio::test]
    async fn an_interrupted_list_is_read_again() {
        let attempt = Cell::new(0);
        let request = || match attempt.replace(attempt.get() + 1) {
            0 => stream::iter([Ok(1), Err(Error::IncompleteDump)]),
            _ => stream::iter([Ok(2), Ok(3)]),
        };
        assert_eq!(list(request).await.unwrap(), [2, 3]);
    }
}
