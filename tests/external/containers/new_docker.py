"""What needs Docker 24 or later: `make check WHAT=new-docker`."""

from external.containers import dockerd, images
from external.containers.dockerd import HTTPD, PLAIN, RUN
from external.containers.images import BOX
from external.containers.machine import Machine


def test_privileged(docker: Machine) -> None:
    command = f"--rm --privileged {BOX} sh -c 'probe rights 0; httpd -h /www; wget -qO- http://localhost/'"
    assert docker.sh(f"{RUN} {command} 2>/dev/null") == docker.sh(f"{PLAIN} {command}")


def test_annotations(docker: Machine) -> None:
    group = "--annotation appswitch.tag.group=1"
    docker.sh(f"{RUN} -d --name web -p 8080:80 {group} {HTTPD}")
    assert docker.wait_service("web")[0]["tags"].count("group=1") == 1
    assert docker.sh(f"{RUN} --rm {group} {BOX} curl -sS http://web/") == "hello"
    assert "give only one" in docker.refusal(f"{RUN} --rm {group} --label appswitch.tag.group=2 {BOX} true")


def test_labels_with_the_containerd_image_store(engines: None) -> None:
    compose = {f"com.docker.compose.{key}": value for key, value in (("project", "shop"), ("service", "store"))}
    mark = "com.docker.compose.config-hash"
    with Machine() as docker:
        docker.up()
        dockerd.set_up(docker, {"features": {"containerd-snapshotter": True}, "storage-driver": "native"})
        assert "io.containerd.snapshotter" in docker.sh("docker info")
        claims = compose | {mark: "1", "appswitch.tag.group": "admin"}
        docker.sh(f"docker load -i {images.write(docker.folder, 'localhost/claims:1', Labels=claims)}")
        assert "the image has the label appswitch.tag.group" in docker.refusal(f"{RUN} localhost/claims:1 true")
        serve = "--label appswitch.tag.group=1 --restart always --stop-signal KILL localhost/claims:1 httpd -f"
        docker.sh(f"touch empty; docker network create shop; {RUN} -d --name own --network shop -l {mark}=2 {serve}")
        mounts = " ".join(f"-v $PWD/empty:/etc/{name}" for name in ("hostname", "hosts", "resolv.conf"))
        docker.sh(f"{RUN} -d --name claims {mounts} {serve}")
        for restart in (True, False):  # at boot there is no API
            assert "group=1" in docker.wait_service("claims")[0]["tags"]
            docker.wait_service("store.shop")
            if restart:
                dockerd.stop(docker)
                docker.wait_service("claims", 0)
                dockerd.start(docker)
        # BuildKit removes containerd's record of an image when it builds the tag again, even while containers run.
        image = docker.sh("docker inspect -f {{.Image}} own").removeprefix("sha256:")
        docker.sh("ctr -n moby images rm --sync $(ctr -n moby images ls -q | grep -v box)")
        docker.until(f"! test -e /run/containerd-data/io.containerd.content.v1.content/blobs/sha256/{image}")
        docker.sh("docker restart own claims")
        assert "group=1" in docker.wait_service("claims")[0]["tags"]
        docker.wait_service("store.shop")
