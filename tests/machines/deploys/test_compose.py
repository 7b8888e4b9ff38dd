"""`skiff compose` on a cluster: a project of small services, and WordPress with MariaDB."""

import http.client
import os
import re
import shutil

import pytest

from harness.bench import BINARY, IMAGE, PATIENT_SECONDS, ROOT, Cluster, http_get, kept_open, network_of, wait_until
from harness.build_cache import wordpress_build_cache
from harness.compose_files import Project

SHOP = """\
services:
  web:
    build: .
    command: sh -c 'trap exit TERM; echo "web is $$(id -un)"; httpd -p 8080 -h /site; sleep 9999 & wait'
    user: site
    ports: ["${PORT}:8080"]
    volumes: ["site:/site", "./note.txt:/site/note.txt:ro"]
    depends_on:
      fill: {condition: service_completed_successfully}
  fill:
    image: skiff.local/shop/web
    entrypoint: [sh, -c, 'wget -qO- http://my_db:5432 >>/site/index.html']
    volumes: ["site:/site"]
    depends_on:
      my_db: {condition: service_healthy}
  my_db:
    image: IMAGE
    command: [sh, -c, 'trap exit TERM; cp /run/secrets/key /tmp/index.html; httpd -p 5432 -h /tmp; sleep 9999 & wait']
    secrets: [key]
    healthcheck: {test: "wget -qO- http://database:5432", interval: 1s}
    container_name: database
volumes:
  site:
secrets:
  key: {environment: KEY}
"""

DOCKERFILE = """\
FROM IMAGE
RUN mkdir -p /etc /site && echo site:x:7:7::/:/bin/sh >/etc/passwd && printf image- >/site/index.html
"""

WORDPRESS = """\
services:
  db:
    image: mariadb:10.6.4-focal
    volumes:
      - db_data:/var/lib/mysql
    restart: always
    environment:
      - MYSQL_DATABASE=wordpress
      - MYSQL_USER=wordpress
      - MYSQL_PASSWORD=wordpress
    expose:
      - 3306
  wordpress:
    image: wordpress:latest
    ports:
      - 80:80
    # The image's VOLUME would otherwise tie the service to its node.
    tmpfs: /var/lib/wordpress/wp-content/uploads
    restart: always
    depends_on:
      - db
    environment:
      - WORDPRESS_DB_HOST=db
      - WORDPRESS_DB_USER=wordpress
      - WORDPRESS_DB_PASSWORD=wordpress
      - WORDPRESS_DB_NAME=wordpress
volumes:
  db_data:
"""

# The tests have no registry, so Debian's MariaDB takes the variables of Docker Hub's image.
MARIADB = """\
FROM skiff.local/mariadb:1
USER root
RUN install -d -o mysql /run/secrets/databases
USER mysql
ENTRYPOINT ["sh", "-c", "printf %s $MYSQL_PASSWORD >/run/secrets/databases/$MYSQL_USER; exec start.sh"]
"""


@pytest.mark.long
def test_a_project_is_built_started_in_order_updated_and_removed(bench):
    cluster = Cluster(bench, agents=1)
    files = {"compose.yaml": SHOP, "Dockerfile": DOCKERFILE, "note.txt": "one", ".env": "PORT=8080\r\nKEY=secret\r\n"}
    shop = Project(cluster, "shop", files)

    def page(port):
        with network_of(bench.pid):
            return wait_until("the site responds", lambda: http_get(cluster["a1"].address, port))

    shop("up")
    assert page(8080) == "image-secret"
    assert "| web is site" in shop("logs", "web").stdout
    assert [pod["status"] for pod in shop.pods("fill")] == ["Exited (0)"]
    database = shop.pods("my_db")[0]["name"]

    # Another namespace reaches the published port, but not the database.
    probe = "timeout {} wget -qO /dev/null http://{}; echo status=$?"
    script = "; ".join([probe.format(PATIENT_SECONDS, "web.shop:8080"), probe.format(3, "my-db.shop:5432")])
    cluster.kubectl("run", "probe", f"--image={IMAGE}", "--restart=Never", "--", "sh", "-c", script)
    wait_until("the probe ends", lambda: cluster.pods()["probe"]["status"]["phase"] == "Succeeded")
    assert re.findall(r"status=(\d+)", cluster.kubectl("logs", "probe").stdout) == ["0", "143"]

    (shop.dir / ".env").write_text("PORT=http\nKEY=other\n")
    assert '"http" is not a port' in shop("up", check=False).stderr
    (shop.dir / ".env").write_text("PORT=8081\nKEY=secret\n")
    (shop.dir / "note.txt").write_text("two")
    shop("up")
    assert page(8081) == "image-secretsecret"
    assert cluster.kubectl("-n", "shop", "exec", "deployment/web", "--", "cat", "/site/note.txt").stdout == "two"
    assert shop.pods("my_db")[0]["name"] == database

    assert "kept the volumes site" in shop("down").stderr
    assert not cluster.kubectl("-n", "shop", "get", "pods,services,secrets,networkpolicies", "-o", "name").stdout
    shop("up")
    assert page(8081) == "image-secretsecretsecret"
    shop("down", "-v")
    assert not cluster.kubectl("-n", "shop", "get", "pvc", "-o", "name").stdout

    cluster.kubectl("-n", "shop", "create", "deployment", "web", f"--image={IMAGE}", "--replicas=0")
    assert "deployment/web exists, but is not part of this project" in shop("up", check=False).stderr


def request(address, path, form=None):
    with kept_open(http.client.HTTPConnection(*address, timeout=30)) as connection:
        headers = {"Host": "blog.example", "Content-Type": "application/x-www-form-urlencoded"}
        connection.request("POST" if form else "GET", path, form, headers)
        return connection.getresponse().read().decode()


@pytest.mark.long
def test_wordpress_runs_twice_and_survives_the_loss_of_a_node(bench):
    wordpress_build_cache()
    cluster = Cluster(bench, agents=2)
    build = (BINARY, "build", f"--kubeconfig={cluster.kubeconfig}", f"--data-dir={os.environ['SKIFF_DEBIAN']}/builds")
    shutil.copytree(ROOT / "manifests/wordpress", bench.dir / "images")
    (bench.dir / "images/mariadb/Dockerfile").write_text(MARIADB)
    for name, tag in (("mariadb", "mariadb:10.6.4-focal"), ("wordpress", "wordpress:latest")):
        bench.run(*build, "--push", "-t", tag, bench.dir / "images" / name, timeout=600)

    # The databases go to a1, and the web servers to a2.
    sites = {name: Project(cluster, name, {"compose.yaml": WORDPRESS}) for name in ("boats", "knots")}
    cluster.kubectl("cordon", "s1", "a2")
    for site in sites.values():
        site("up", "db")
    cluster.kubectl("uncordon", "a2")
    cluster.kubectl("cordon", "a1")
    assert "warning" not in sites["boats"]("up").stderr
    assert "published on node ports instead" in sites["knots"]("up").stderr
    cluster.kubectl("uncordon", "s1", "a1")
    addresses = {name: (cluster["s1"].address, site.address("wordpress")[1]) for name, site in sites.items()}
    assert addresses["boats"][1] == 80
    assert [site.pods("wordpress")[0]["node"] for site in sites.values()] == ["a2", "a2"]

    with network_of(bench.pid):
        for name, address in addresses.items():
            wait_until("the installer shows", lambda a=address: "weblog_title" in request(a, "/wp-admin/install.php"))
            form = f"weblog_title={name}&user_name=admin&admin_email=a@blog.example&admin_password=x&admin_password2=x"
            assert "Success!" in request(address, "/wp-admin/install.php?step=2", form)
    cluster.suspect_quickly(cluster["a2"])
    cluster["a2"].power_off()
    with network_of(bench.pid):
        for name, address in addresses.items():
            wait_until(f"{name} is back", lambda n=name, a=address: f"<title>{n}" in request(a, "/"), 240)
