//! Takes the place of three functions of the C library, for the thread that simulates. Other threads get the real ones.
//!
//! Quorate reads its own clocks in one module, but its libraries do not. The HTTP server derives its timeouts from the
//! system's clock, and hash maps, `select!` and TLS draw their own random numbers. Linking these functions into the
//! test covers them all, and costs the program nothing. The third function lets a simulated thread wait for a mutex or
//! a condition variable of the standard library while the other threads run.

#![expect(unsafe_code, reason = "these functions have the signatures of C")]

use std::cell::Cell;
use std::ffi::{c_int, c_long, c_uint, c_void};
use std::sync::atomic::{AtomicPtr, AtomicU32, Ordering};
use std::time::Duration;

use libc::{clockid_t, timespec};

use crate::scheduler::scheduler;

/// The wall clock at the start of every simulation, 2027-01-01T00:00:00Z, in nanoseconds.
const WALL_AT_START: i64 = 1_798_761_600_000_000_000;

/// The monotonic clock at the start. Code may subtract durations from its readings.
const UPTIME_AT_START: Duration = Duration::from_hours(24);

thread_local! {
    /// The state of the random numbers; `None` unless this thread simulates.
    static ENTROPY: Cell<Option<u64>> = const { Cell::new(None) };
    /// The simulated time since the start.
    pub static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    /// How many nanoseconds the wall clock of the running simulated thread is ahead.
    pub static WALL_OFFSET: Cell<i64> = const { Cell::new(0) };
}

/// With a seed, the calling thread gets simulated time and random numbers from now on. With `None` it gets real ones.
pub fn simulate(seed: Option<u64>) {
    ENTROPY.set(seed);
}

fn is_simulated() -> bool {
    ENTROPY.get().is_some()
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, out: *mut timespec) -> c_int {
    if !is_simulated() {
        let arguments = [clock.into(), out as c_long, 0, 0, 0, 0];
        // SAFETY: the caller's arguments are passed on unchanged.
        return unsafe { real_syscall(libc::SYS_clock_gettime, arguments) } as c_int;
    }
    let time = if clock == libc::CLOCK_REALTIME {
        NOW.get() + Duration::from_nanos((WALL_AT_START + WALL_OFFSET.get()) as u64)
    } else {
        NOW.get() + UPTIME_AT_START
    };
    let time = timespec {
        tv_sec: time.as_secs() as _,
        tv_nsec: time.subsec_nanos().into(),
    };
    // SAFETY: the caller gives a place for the result.
    unsafe { out.write(time) };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(out: *mut c_void, bytes: usize, flags: c_uint) -> isize {
    let (place, length) = (out as c_long, bytes as c_long);
    // SAFETY: the caller's arguments are passed on unchanged.
    unsafe { syscall(libc::SYS_getrandom, place, length, flags.into(), 0, 0, 0) as isize }
}

/// In C it takes any number of arguments. On 64-bit Linux they arrive in the same places as these.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    number: c_long,
    first: c_long,
    second: c_long,
    third: c_long,
    fourth: c_long,
    fifth: c_long,
    sixth: c_long,
) -> c_long {
    // SAFETY: each arm uses the caller's arguments as the system call of that number does.
    unsafe {
        match (number, ENTROPY.get()) {
            (libc::SYS_getrandom, Some(_)) if second == 0 => 0,
            (libc::SYS_getrandom, Some(seed)) => {
                let mut random = fastrand::Rng::with_seed(seed);
                random.fill(std::slice::from_raw_parts_mut(first as _, second as usize));
                ENTROPY.set(Some(random.get_seed()));
                second
            }
            (libc::SYS_futex, Some(_)) if scheduler().has_real_peers() => {
                scheduler().wake_at(first as usize);
                real_syscall(number, [first, second, third, fourth, fifth, sixth])
            }
            (libc::SYS_futex, Some(_)) => {
                let (word, timeout) = (&*(first as *const AtomicU32), fourth as *const timespec);
                futex(word, second as c_int, third as u32, timeout)
            }
            _ => real_syscall(number, [first, second, third, fourth, fifth, sixth]),
        }
    }
}

/// The two operations that the standard library uses.
unsafe fn futex(word: &AtomicU32, how: c_int, expected: u32, timeout: *const timespec) -> c_long {
    let address = word.as_ptr() as usize;
    let error = match how & !libc::FUTEX_PRIVATE_FLAG {
        libc::FUTEX_WAKE => return scheduler().wake_at(address) as c_long,
        libc::FUTEX_WAIT_BITSET if word.load(Ordering::Relaxed) != expected => libc::EAGAIN,
        libc::FUTEX_WAIT_BITSET => {
            // SAFETY: the timeout of this operation is null, or a monotonic time.
            let until = unsafe { timeout.as_ref() }
                .map(|it| Duration::new(it.tv_sec as u64, it.tv_nsec as u32))
                .map(|time| time.saturating_sub(UPTIME_AT_START));
            scheduler().wait_at(address, until);
            if until.is_none_or(|until| NOW.get() < until) {
                return 0;
            }
            libc::ETIMEDOUT
        }
        other => panic!("the futex operation {other} is not simulated"),
    };
    // SAFETY: every thread has this variable.
    unsafe { libc::__errno_location().write(error) };
    -1
}

unsafe fn real_syscall(number: c_long, arguments: [c_long; 6]) -> c_long {
    static REAL: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
    let [first, second, third, fourth, fifth, sixth] = arguments;
    // SAFETY: the next definition of this name is that of the C library, which has this type.
    unsafe {
        if REAL.load(Ordering::Relaxed).is_null() {
            let found = libc::dlsym(libc::RTLD_NEXT, c"syscall".as_ptr());
            REAL.store(found, Ordering::Relaxed);
        }
        let real: unsafe extern "C" fn(c_long, ...) -> c_long =
            std::mem::transmute(REAL.load(Ordering::Relaxed));
        real(number, first, second, third, fourth, fifth, sixth)
    }
}
