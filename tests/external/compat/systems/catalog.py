"""The systems, where their parts run, and what is checked."""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[4]
SOURCES = Path(__file__).with_name("src")


@dataclass(frozen=True)
class System:
    """An application and its check. Its folder in `SOURCES` has the check, and the files that `example` lacks."""

    name: str
    folder: str
    #: The programs whose versions are reported, each with its package. requirements.txt names those of PyPI.
    programs: Mapping[str, str]
    #: The parts of each of the hosts a, b and c, in the order in which the hosts start them.
    placement: Mapping[str, str]
    #: The command that checks it on host a. {workers} is the number of instances of the part `worker`.
    check: str
    checked: str
    example: str | None = None
    #: Variables for .env, which get random values.
    secrets: tuple[str, ...] = ()
    #: Whether host c is lost after the check, which must pass again after the recovery in the deploy guide.
    loses_host: bool = False

    @property
    def sources(self) -> list[Path]:
        """The folders whose files each host gets."""
        return [*([ROOT / self.example] if self.example else []), SOURCES / self.folder]

    def file(self, name: str) -> Path | None:
        """Return the path of one of its files, or None if it has no such file."""
        return next((folder / name for folder in self.sources if (folder / name).exists()), None)


SYSTEMS = (
    System(
        "Airflow",
        "airflow",
        {
            "Airflow": "pypi:apache-airflow",
            "Celery": "pypi:celery",
            "PostgreSQL": "deb:postgresql",
            "Redis": "deb:redis-server",
        },
        {"c": "broker", "a": "db migrate api dags scheduler worker", "b": "worker"},
        "python3 check.py {workers}",
        "Each worker runs tasks of a workflow, all tasks succeed, and the API server fetches each log from its worker.",
        example="examples/airflow",
        secrets=("AIRFLOW__API__SECRET_KEY", "AIRFLOW__API_AUTH__JWT_SECRET"),
        loses_host=True,
    ),
    System(
        "Locust",
        "locust",
        {"Locust": "pypi:locust"},
        {"a": "master site", "b": "worker", "c": "worker"},
        "python3 check.py {workers}",
        "The master divides the users among all workers, and none of 500 requests fails.",
    ),
    System(
        "Slurm",
        "slurm",
        {"Slurm's slurmctld": "deb:slurmctld", "slurmd": "deb:slurmd", "srun": "deb:slurm-client"},
        {"a": "controller", "b": "node1", "c": "node2"},
        "sh check.sh",
        "Ten jobs run on both nodes, which connect back to ports that `srun` has chosen.",
    ),
    System(
        "Kamailio",
        "sip",
        {"Kamailio": "deb:kamailio", "SIPp": "deb:sip-tester"},
        {"c": "callee", "b": "proxy"},
        "sh check.sh",
        "A caller that looks for free UDP ports skips those of the parts, and 30 calls pass through the proxy.",
    ),
)
