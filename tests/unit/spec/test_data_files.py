"""The data files whose edits make a pipeline's results stale."""

import os

import pytest

from ratchet.spec import data_files

DATA = {"rates.csv", "rates_2026.csv", "index.json", "tables/fees.bin", "job.sql"}
OTHERS = {"README.md", "rates.csv~", "tables/fees.bin.bak", ".env", "client.key", "job.log", "__pycache__/x.nbi"}
HERE = "Path(__file__).parent"


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        (f"{HERE} / 'rates.csv'", {"rates.csv"}),
        ("open('/opt/dags/jobs/rates.csv')", {"rates.csv"}),
        ("from importlib.resources import files; files('jobs') / f'rates_{year}.csv'", {"rates_2026.csv"}),
        (f"{HERE} / 'rates_{{}}.csv'.format(year)", {"rates_2026.csv"}),
        (f"{HERE} / ('rates_%d.csv' % year)", {"rates_2026.csv"}),
        (f"{HERE}.glob('*.csv')", {"rates.csv", "rates_2026.csv"}),
        ("Path(__file__).with_suffix('.sql')", {"job.sql"}),
        (f"({HERE} / 'tables').iterdir()", {"tables/fees.bin"}),
        (f"{HERE} / f'tables/{{name}}'", {"tables/fees.bin"}),
        (f"{HERE} / 'index.json'", {"index.json", "tables/fees.bin"}),
        (f"{HERE} / os.environ['RATES']", DATA),
        (f"{HERE} / 'job.sql'; open('client.key'); log('job.log')", {"job.sql"}),
        ("'''rates.csv'''\nsink = 'tables'  # job.sql", set()),
        ("not Python", set()),
    ],
)
def test_files_that_code_can_read(tmp_path, source, expected):
    def digest():
        return data_files.hash_of([tmp_path], [source.encode()], [])

    for name in DATA | OTHERS:
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text("fees.bin" if name == "index.json" else "1")
    noticed = set()
    for name in DATA | OTHERS:
        before = digest()
        with (tmp_path / name).open("a") as file:
            file.write(" ")
        noticed |= {name} if digest() != before else set()
    assert noticed == expected


def test_only_names_and_contents_matter(tmp_path):
    digests = set()
    for host in ("a", "b"):
        (folder := tmp_path / host / "jobs").mkdir(parents=True)
        (folder / "model.bin").write_bytes(bytes(2_000_000))
        os.mkfifo(folder / f"pipe_{host}")
        digests.add(data_files.hash_of([folder], [HERE.encode()], []))
    assert len(digests) == 1
    (folder / "model.bin").write_bytes(bytes(2_000_001))
    assert data_files.hash_of([folder], [HERE.encode()], []) not in digests


def test_importer_reads_only_the_files_that_it_names(tmp_path):
    importer = f"{HERE} / 'rates.csv'".encode()
    before = data_files.hash_of([tmp_path], [b""], [importer])
    (tmp_path / "other.csv").touch()
    assert data_files.hash_of([tmp_path], [b""], [importer]) == before
    (tmp_path / "rates.csv").touch()
    assert data_files.hash_of([tmp_path], [b""], [importer]) != before
