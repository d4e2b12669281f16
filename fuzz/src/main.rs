//! Runs fuzz targets on mutations of the stored corpus, and packs and unpacks that corpus for `scripts/fuzz`.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Parser, Subcommand};
use electrode_fuzz::mutate::Mutator;
use electrode_fuzz::{ALL, Target, corpus, targets};

#[derive(Parser)]
#[command(about = "Fuzz targets for every Electrode parser that reads external input")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// List all targets.
    List,
    /// Run seeded mutations of the stored corpus, without coverage feedback.
    Run {
        /// Targets to run [default: all targets].
        targets: Vec<String>,
        /// Executions per target [default: as in `scripts/test --full`].
        #[arg(long)]
        executions: Option<u64>,
        /// First seed.
        #[arg(long, default_value_t = 0)]
        seed: u64,
    },
    /// Run one target on input files.
    Check {
        /// Target name.
        target: String,
        /// Input files.
        files: Vec<PathBuf>,
    },
    /// Print a target's maximum input size.
    BytesMax {
        /// Target name.
        target: String,
    },
    /// Write a target's corpus, seeds and regressions as one file per input, and write a dictionary.
    Unpack {
        /// Target name.
        target: String,
        /// Directory of inputs.
        dir: PathBuf,
        /// Dictionary for libFuzzer.
        dictionary: PathBuf,
    },
    /// Replace a target's corpus with the files in a directory.
    Pack {
        /// Target name.
        target: String,
        /// Directory of inputs.
        dir: PathBuf,
    },
}

fn main() -> ExitCode {
    match dispatch(Cli::parse().command) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("electrode-fuzz: {error}");
            ExitCode::FAILURE
        }
    }
}

fn dispatch(command: Command) -> io::Result<ExitCode> {
    match command {
        Command::List => ALL.iter().for_each(|target| println!("{}", target.name)),
        Command::Run { targets, executions, seed } => return run(&targets, executions, seed),
        Command::Check { target, files } => {
            let target = find(&target)?;
            for file in files {
                println!("{}", file.display());
                (target.run)(&fs::read(file)?);
            }
        }
        Command::BytesMax { target } => println!("{}", find(&target)?.bytes_max),
        Command::Unpack { target, dir, dictionary } => unpack(find(&target)?, &dir, &dictionary)?,
        Command::Pack { target, dir } => {
            let inputs = corpus::files(&dir)?.into_iter().map(|(_, bytes)| bytes).collect();
            corpus::write(find(&target)?.name, inputs)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn find(name: &str) -> io::Result<&'static Target> {
    targets::find(name).ok_or_else(|| io::Error::other(format!("unknown target {name}; try `list`")))
}

fn run(names: &[String], executions: Option<u64>, seed: u64) -> io::Result<ExitCode> {
    let chosen = match names {
        [] => ALL.iter().map(|target| find(target.name)).collect::<io::Result<Vec<_>>>()?,
        names => names.iter().map(|name| find(name)).collect::<io::Result<_>>()?,
    };
    // Targets are single-threaded, so run one per CPU.
    let workers = std::thread::available_parallelism().map_or(1, usize::from);
    let next = std::sync::atomic::AtomicUsize::new(0);
    let work = || -> io::Result<bool> {
        let mut passed = true;
        while let Some(target) = chosen.get(next.fetch_add(1, std::sync::atomic::Ordering::Relaxed)) {
            passed &= run_one(target, executions.unwrap_or(target.kilo_executions * 1000), seed)?;
        }
        Ok(passed)
    };
    let results: Vec<io::Result<bool>> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..workers).map(|_| scope.spawn(work)).collect();
        threads.into_iter().map(|thread| thread.join().expect("panics in targets are caught")).collect()
    });
    let passed = results.into_iter().collect::<io::Result<Vec<bool>>>()?;
    Ok(if passed.into_iter().all(|passed| passed) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns `false` if the target failed on an input, which is then saved as a regression.
fn run_one(target: &'static Target, executions: u64, seed: u64) -> io::Result<bool> {
    let inputs = initial_inputs(target)?;
    let mut mutator = Mutator::new(target, &inputs, seed);
    let started = Instant::now();
    let mut last_report = started;
    for done in 0..executions {
        let input = mutator.next_input();
        if std::panic::catch_unwind(|| (target.run)(&input)).is_err() {
            let dir = corpus::regressions(target.name);
            fs::create_dir_all(&dir)?;
            let path = dir.join(format!("seed-{seed}-{done}"));
            fs::write(&path, &input)?;
            println!("FAILED: {}: the input was saved as {}", target.name, path.display());
            return Ok(false);
        }
        if last_report.elapsed() >= Duration::from_secs(10) {
            last_report = Instant::now();
            println!("{}: {done} of {executions} executions", target.name);
        }
    }
    let seconds = started.elapsed().as_secs_f64();
    println!(
        "{}: {executions} executions of mutations of {} inputs in {seconds:.1} s",
        target.name,
        inputs.len()
    );
    Ok(true)
}

fn initial_inputs(target: &Target) -> io::Result<Vec<Vec<u8>>> {
    let mut initial_inputs = (target.seeds)();
    initial_inputs.extend(corpus::read(target.name)?);
    initial_inputs
        .extend(corpus::files(&corpus::regressions(target.name))?.into_iter().map(|(_, bytes)| bytes));
    Ok(initial_inputs)
}

fn unpack(target: &Target, dir: &Path, dictionary: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    for (number, input) in initial_inputs(target)?.iter().enumerate() {
        fs::write(dir.join(format!("kept-{number:05}")), input)?;
    }
    let entry = |word: &&[u8]| {
        let bytes: String = word.iter().map(|byte| format!("\\x{byte:02x}")).collect();
        format!("\"{bytes}\"\n")
    };
    fs::write(dictionary, target.dictionary.iter().map(entry).collect::<String>())
}
