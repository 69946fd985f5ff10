#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| _ = liftlock_fuzz::to_coordinator(bytes));
