//! Tests of object store input and output: `file://` across workers, and `memory://` in one
//! process.

use kontiki_mapreduce::client::{Client, SubmitOptions};
use kontiki_mapreduce::input::{SPLIT_BYTES, inspect_objects, list, plan};
use kontiki_mapreduce::job::description::Description;
use kontiki_mapreduce::job::spec::Application;
use kontiki_mapreduce::local::{LocalJob, Progress, run};
use kontiki_mapreduce::output::destination::Destination;
use kontiki_mapreduce::streaming::{Commands, Streaming};
use kontiki_mapreduce::table::align_to_rows;
use kontiki_mapreduce::task::{Compiled, Program, output_name};
use kontiki_objects::ObjectUrl;

use crate::cluster::{any_port, start_coordinator, start_worker, wait_for_end};
use crate::{FIXTURE, sequential, sorted};

fn object(url: &str) -> ObjectUrl {
    ObjectUrl::parse(url.as_bytes()).unwrap()
}

fn read(url: &str, outputs: u32) -> Vec<Vec<u8>> {
    (0..outputs)
        .map(|number| object(&format!("{url}/{}", output_name(number))).read().unwrap().to_vec())
        .collect()
}

#[test]
fn lists_objects_by_prefix_and_pattern() {
    let root = "memory:///found";
    for name in ["a.txt", "b/c.txt", "b/.hidden", "b/d.gz", "_log/e.txt", "z"] {
        object(&format!("{root}/in/{name}")).write(name.as_bytes().to_vec()).unwrap();
    }
    let names = |input: &str| -> Result<Vec<String>, String> {
        let files = list(&[format!("{root}/{input}")]).map_err(|error| error.to_string())?;
        let name = |name: &[u8]| String::from_utf8(name.to_vec()).unwrap();
        Ok(files.iter().map(|file| name(&file.name).replace(&format!("{root}/in/"), "")).collect())
    };
    for (input, expected) in [
        ("in", &["_log/e.txt", "a.txt", "b/c.txt", "b/d.gz", "z"][..]),
        ("in/b/", &["b/c.txt", "b/d.gz"]),
        ("in/z", &["z"]),
        ("in/[^_az]", &["b/c.txt", "b/d.gz"]),
        ("in/*/", &["_log/e.txt", "b/c.txt", "b/d.gz"]),
        ("in/{z,**}", &["z", "_log/e.txt", "a.txt", "b/c.txt", "b/d.gz"]),
        ("in/*.txt", &["a.txt"]),
        ("in/**/*.txt", &["_log/e.txt", "a.txt", "b/c.txt"]),
        ("in/?/[cd].*", &["b/c.txt", "b/d.gz"]),
    ] {
        assert_eq!(names(input).unwrap(), expected, "{input}");
    }
    assert!(names("in/x").unwrap_err().contains("there is no"));
    assert!(names("in/*.zst").unwrap_err().contains("nothing matches"));
}

#[test]
fn job_reads_and_writes_objects() {
    let url = "memory:///words";
    let text = FIXTURE.repeat(50);
    object(&format!("{url}/in/text")).write(text.clone()).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("text");
    std::fs::write(&path, &text).unwrap();
    let expected = |program: &dyn Program| {
        sorted(&[sequential(program, &list(&[path.to_str().unwrap()]).unwrap())])
    };
    let failing = Streaming::new(Commands::new("cat", "exit 1"));
    let words = Compiled(kontiki_mapreduce::apps::WordCount);
    for (name, program) in [("words", &words as &dyn Program), ("failing", &failing)] {
        let output = format!("{url}/out-{name}");
        let maps = plan(&list(&[format!("{url}/in")]).unwrap(), 3000);
        let work = tempfile::tempdir().unwrap();
        let job = LocalJob {
            program,
            maps: &maps,
            reduces: 3,
            workers: 2,
            memory_bytes: 16 << 20,
            skip_bad_records: false,
            output: output.as_ref(),
            work: work.path(),
        };
        let destination = Destination::parse(output.as_ref()).unwrap();
        assert!(maps.len() > 3 && destination.is_empty().unwrap());
        let result = run(&job, &Progress::default());
        if name == "failing" {
            assert!(result.is_err() && destination.is_empty().unwrap());
            continue;
        }
        result.unwrap();
        assert!(sorted(&read(&output, 3)) == expected(program));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_read_and_upload_objects() {
    let root = tempfile::tempdir().unwrap();
    let url = format!("file://{}", root.path().display());
    std::fs::create_dir_all(root.path().join("in")).unwrap();
    let path = root.path().join("in/text");
    std::fs::write(&path, FIXTURE.repeat(50)).unwrap();
    let listed = format!("{url}/in");
    let files = tokio::task::spawn_blocking(move || list(&[listed]).unwrap()).await.unwrap();
    for (name, application, split_bytes) in [
        ("index", Application::Indexer, 3000),
        ("slow", Application::Streaming(Commands::new("cat", "sleep 0.3; sort")), SPLIT_BYTES),
    ] {
        let output = format!("{url}/out-{name}");
        let maps = plan(&files, split_bytes);
        let description = Description::new(application.clone(), maps, 3, output.as_ref());
        let coordinator = start_coordinator(&root.path().join(format!("c-{name}")), any_port());
        let address = format!("http://{}", coordinator.address());
        let client = Client::new(&address).unwrap();
        let options = SubmitOptions::default();
        let job = client.submit(&description, &options).await.unwrap();
        let _workers = ["w1", "w2"].map(|worker_name| {
            start_worker(&root.path().join(format!("{worker_name}-{name}")), &address)
        });
        let status = wait_for_end(&client, job).await;
        assert_eq!((status.state, status.error.as_str()), (1, ""));
        let program = kontiki_mapreduce::job::registry::Jobs::new().program(&application).unwrap();
        let files = files.clone();
        let (actual, expected) = tokio::task::spawn_blocking(move || {
            (sorted(&read(&output, 3)), sorted(&[sequential(&*program, &files)]))
        })
        .await
        .unwrap();
        assert!(actual == expected, "{name}");
    }
    let entries: Vec<_> = std::fs::read_dir(root.path().join("out-index")).unwrap().collect();
    assert_eq!(entries.len(), 3, "nothing but outputs: {entries:?}");
}

#[test]
fn compressed_object_without_an_extension_is_not_split() {
    let url = "memory:///unnamed/log";
    object(url).write(zstd::encode_all(&b"a line\n".repeat(99)[..], 1).unwrap()).unwrap();
    let mut files = list(&[url]).unwrap();
    inspect_objects(&mut files, 10).unwrap();
    assert_eq!(plan(&files, 10).len(), 1);
}

#[test]
fn table_object_is_split_between_rows_unless_it_is_one_of_many() {
    const ROW: &str = "1,\"two\nlines\"\n";
    let urls: Vec<_> = (0..8).map(|number| format!("memory:///rows/{number}.csv")).collect();
    urls.iter().for_each(|url| object(url).write(ROW.repeat(200_000)).unwrap());
    for (copies, splits) in [(1, 4), (8, 8)] {
        let mut maps = plan(&list(&urls[..copies]).unwrap(), 700_003);
        align_to_rows(&mut maps).unwrap();
        let parts = || maps.iter().flat_map(|map| &map.parts).filter(|part| part.bytes() > 0);
        assert_eq!(parts().count(), splits);
        assert!(parts().all(|part| part.start % ROW.len() as u64 == 0));
    }
}
