//! Resolves host names in the background. The system's resolver blocks its thread and cannot be
//! cancelled. So each lookup has its own thread, their number is bounded, and the last known
//! addresses stay in use.

use std::collections::HashMap;
use std::error::Error;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use actix_tls::connect::{Connector, ConnectorService, Resolve, Resolver};
use futures_util::future::LocalBoxFuture;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};

/// The most concurrent lookups. The system abandons an unanswered one after about 10 to 30 s.
const MOST_AT_ONCE: usize = 16;
/// The shortest time between two lookups of a name.
const PAUSE: Duration = Duration::from_secs(1);

/// The resolver that all threads share.
static NAMES: LazyLock<Names> =
    LazyLock::new(|| Names::new(|name| Ok(name.to_socket_addrs()?.collect())));

type LookUp = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// The cached result for a name.
#[derive(Debug, Clone, Default)]
pub struct ResolvedName {
    /// The addresses from the last successful lookup.
    pub addresses: Vec<SocketAddr>,
    /// The error of the last lookup.
    pub trouble: Option<String>,
    /// When the last one began.
    begun: Option<Instant>,
    is_under_way: bool,
}

/// Returns the cached addresses of `host:port` at once. It waits for the lookup only if there are
/// none, so callers need their own deadline.
pub async fn addresses(name: &str) -> io::Result<Vec<SocketAddr>> {
    NAMES.addresses(name).await
}

/// Resolves `host:port` again, and returns the latest result within `time`.
pub async fn renewed(name: &str, time: Duration) -> ResolvedName {
    NAMES.renewed(name, time).await
}

/// The default connector of `awc`, with this resolver.
pub fn connector() -> ConnectorService {
    Connector::new(Resolver::custom(ByName)).service()
}

struct ByName;

impl Resolve for ByName {
    fn lookup<'a>(
        &'a self,
        host: &'a str,
        port: u16,
    ) -> LocalBoxFuture<'a, Result<Vec<SocketAddr>, Box<dyn Error>>> {
        Box::pin(async move { Ok(addresses(&format!("{host}:{port}")).await?) })
    }
}

struct Names {
    known: Mutex<HashMap<String, watch::Sender<ResolvedName>>>,
    threads: Arc<Semaphore>,
    look_up: Arc<LookUp>,
}

impl Names {
    fn new(look_up: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static) -> Self {
        Self {
            known: Mutex::default(),
            threads: Arc::new(Semaphore::new(MOST_AT_ONCE)),
            look_up: Arc::new(look_up),
        }
    }

    async fn addresses(&self, name: &str) -> io::Result<Vec<SocketAddr>> {
        let mut known = self.follow(name);
        let is_over = |known: &ResolvedName| !known.addresses.is_empty() || !known.is_under_way;
        let known = until(&mut known, is_over).await;
        match known.trouble {
            Some(trouble) if known.addresses.is_empty() => Err(io::Error::other(trouble)),
            Some(_) | None => Ok(known.addresses),
        }
    }

    async fn renewed(&self, name: &str, time: Duration) -> ResolvedName {
        let mut known = self.follow(name);
        let looking = until(&mut known, |known| !known.is_under_way);
        if let Ok(known) = timeout(time, looking).await {
            return known;
        }
        let trouble = Some(format!("the name server does not answer within {time:?}"));
        let addresses = known.borrow().addresses.clone();
        ResolvedName {
            addresses,
            trouble,
            ..ResolvedName::default()
        }
    }

    /// Subscribes to a name's addresses, and starts a lookup if one is due.
    fn follow(&self, name: &str) -> watch::Receiver<ResolvedName> {
        let mut all = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let known = all.entry(name.to_owned()).or_default();
        let (now, begun) = (Instant::now(), known.borrow().begun);
        let is_due = begun.is_none_or(|begun| now - begun >= PAUSE);
        if let Ok(address) = name.parse() {
            known.send_modify(|known| known.learn(Ok(vec![address])));
        } else if is_due && !known.borrow().is_under_way {
            known.send_modify(|known| known.begun = Some(now));
            self.begin(name, known);
        }
        known.subscribe()
    }

    fn begin(&self, name: &str, known: &watch::Sender<ResolvedName>) {
        let Ok(place) = self.threads.clone().try_acquire_owned() else {
            let busy = format!("{MOST_AT_ONCE} other look-ups are waiting for the name server");
            known.send_modify(|known| known.learn(Err(io::Error::other(busy))));
            return;
        };
        known.send_modify(|known| known.is_under_way = true);
        let (name, look_up, asked) = (name.to_owned(), self.look_up.clone(), known.clone());
        let thread = thread::Builder::new().name("names".to_owned());
        let started = thread.spawn(move || {
            let found = look_up(&name);
            drop(place);
            asked.send_modify(|known| known.learn(found));
        });
        if let Err(why) = started {
            known.send_modify(|known| known.learn(Err(why)));
        }
    }
}

impl ResolvedName {
    fn learn(&mut self, found: io::Result<Vec<SocketAddr>>) {
        self.is_under_way = false;
        self.trouble = None;
        match found {
            Ok(addresses) if addresses.is_empty() => {
                self.trouble = Some("the name does not resolve".to_owned());
            }
            Ok(addresses) => self.addresses = addresses,
            Err(why) => self.trouble = Some(why.to_string()),
        }
    }
}

async fn until(
    known: &mut watch::Receiver<ResolvedName>,
    is_so: impl Fn(&ResolvedName) -> bool,
) -> ResolvedName {
    if let Ok(known) = known.wait_for(|known| is_so(known)).await {
        return known.clone();
    }
    // The other end is never dropped.
    known.borrow().clone()
}

#[cfg(test)]
mod tests {
    use std::sync::Condvar;

    use super::*;

    /// Names are known, or their look-up hangs until the server is up.
    #[derive(Default)]
    struct Server {
        is_up: Mutex<bool>,
        changed: Condvar,
        asked: Mutex<Vec<String>>,
    }

    impl Server {
        fn names(self: &Arc<Self>) -> Names {
            let server = self.clone();
            Names::new(move |name| {
                server.asked.lock().unwrap().push(name.to_owned());
                if name.starts_with("hangs") {
                    let up = server.is_up.lock().unwrap();
                    drop(server.changed.wait_while(up, |is_up| !*is_up).unwrap());
                }
                Ok(vec!["192.0.2.1:1".parse().unwrap()])
            })
        }

        fn comes_up(&self) {
            *self.is_up.lock().unwrap() = true;
            self.changed.notify_all();
        }
    }

    const SHORT: Duration = Duration::from_millis(50);

    /// Until names may be looked up again.
    async fn pass_the_pause() {
        tokio::time::pause();
        tokio::time::advance(PAUSE).await;
        tokio::time::resume();
    }

    #[tokio::test]
    async fn a_name_that_hangs_holds_up_no_other_and_is_known_once_the_server_answers() {
        let server = Arc::<Server>::default();
        let names = server.names();
        let hangs = names.renewed("hangs:1", SHORT).await;
        assert!(hangs.addresses.is_empty() && hangs.trouble.is_some());
        assert_eq!(names.addresses("fine:1").await.unwrap().len(), 1);
        server.comes_up();
        assert_eq!(names.addresses("hangs:1").await.unwrap().len(), 1);
        let asked = server.asked.lock().unwrap().clone();
        assert_eq!(asked, ["hangs:1", "fine:1"]);
    }

    #[tokio::test]
    async fn the_last_addresses_stay_in_use_while_the_server_fails() {
        let results = Mutex::new(vec![
            Ok(Vec::new()),
            Err(io::Error::other("away")),
            Ok(vec!["192.0.2.1:1".parse().unwrap()]),
        ]);
        let names = Names::new(move |_| results.lock().unwrap().pop().unwrap());
        let first = names.addresses("name:1").await.unwrap();
        for trouble in ["away", "the name does not resolve"] {
            pass_the_pause().await;
            let known = names.renewed("name:1", Duration::from_secs(10)).await;
            assert_eq!(
                (known.addresses, known.trouble.as_deref()),
                (first.clone(), Some(trouble))
            );
            assert_eq!(names.addresses("name:1").await.unwrap(), first);
        }
    }

    #[tokio::test]
    async fn so_many_look_ups_hang_at_once_and_no_more() {
        let server = Arc::<Server>::default();
        let names = server.names();
        for n in 0..MOST_AT_ONCE {
            names.follow(&format!("hangs{n}:1"));
        }
        let refused = names.addresses("one-more:1").await.unwrap_err();
        assert!(refused.to_string().contains("other look-ups"), "{refused}");
        assert_eq!(names.addresses("[::1]:80").await.unwrap().len(), 1);
        server.comes_up();
        let first = names.addresses("hangs0:1").await;
        assert_eq!(first.unwrap().len(), 1);
    }
}
