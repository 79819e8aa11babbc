"""Ways in which scripts use files: ``file_forms.py FORM`` runs one in the working folder, and prints what it sees."""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path


def look():
    for folder, subfolders, names in os.walk(".."):
        subfolders.sort()
        print(folder, subfolders)
        for path in (Path(folder, name) for name in sorted(names)):
            print(path, path.is_symlink(), path.exists() and path.read_text())


def saves():
    Path("last.txt").write_text(Path("last.txt").read_text() + "+")
    Path("../outside.txt").resolve().write_text("absolute")
    os.makedirs("new/deep")
    with tempfile.NamedTemporaryFile("w", dir="new", delete=False) as file:
        file.write("atomic")
    os.replace(file.name, "steps/2/weights.txt")
    shutil.rmtree("steps/1")
    os.rename("steps/2", "steps/3")
    os.remove("latest")
    os.symlink("steps/3", "latest")
    shutil.copy2("latest/weights.txt", "best.txt")
    os.chdir("new/deep")
    print(Path.cwd().relative_to(Path(sys.argv[2])))
    subprocess.run([sys.executable, "-c", "open('../../data/a.txt', 'w').write('child')"], check=True)
    os.chdir("../..")
    look()


def edits():
    with open("last.txt", "a") as file:
        file.write(file.name)
    with open("latest/weights.txt", "r+") as file:
        file.write("X")
    os.link("data/a.txt", "hard.txt")
    os.truncate("hard.txt", 2)
    os.chmod("../outside.txt", 0o600)
    os.unlink("weights.txt", dir_fd=os.open("steps/1", os.O_RDONLY))
    subprocess.run("mkdir shell && cat last.txt > shell/copy.txt", shell=True, check=True)
    for call, path in ((os.rmdir, "data"), (os.mkdir, "data"), (os.remove, "missing"), (open, "no/file")):
        try:
            call(path)
        except OSError as error:
            print(error)
    look()


def cleans():
    shutil.rmtree("steps")
    os.makedirs("steps/9")
    os.mkdir("fresh")
    Path("steps/9/weights.txt").write_text("nine")
    look()


def arrays():
    import sqlite3

    import h5py
    import numpy as np
    from safetensors.numpy import load_file, save_file

    save_file({"w": np.ones(2)}, "last.txt")
    with h5py.File("data/a.txt", "w") as file:
        file["w"] = load_file(os.path.abspath("last.txt"))["w"]
    with h5py.File("data/a.txt") as file, sqlite3.connect("steps/log.db") as database:
        database.execute("create table losses (loss)")
        print(file["w"][:].sum())


def workers():
    from multiprocessing import resource_sharer
    from multiprocessing.connection import Client, Listener

    tempfile.tempdir = "/tmp"  # as if it had been looked up before the view was installed
    with open("last.txt") as file:
        print(os.read(resource_sharer.DupFd(file.fileno()).detach(), 100))
    folder = "long" * 20
    os.mkdir(folder)
    with Listener(f"{folder}/socket"), Client(f"{folder}/socket"):
        print(os.listdir(folder))


def native():
    import io
    import sqlite3

    shell = """
        rm -f steps/1/*.txt; cp data/a.txt last.txt; cp last.txt steps/2/; echo more >> ../outside.txt
        mkdir -p data/new/deep; mv latest/weights.txt data/new/deep; chmod 600 data/a.txt; touch -t 200101010000 data
    """
    subprocess.run(["sh", "-ec", shell], check=True)
    with io.FileIO("../notes/n.txt", "r+") as file:
        file.write(b"X")
    with sqlite3.connect(f"file:{os.getcwd()}/empty.db?mode=rw", uri=True) as database:
        database.execute("create table losses (loss)")
    print(os.stat("data/a.txt").st_mode, os.stat("data").st_mtime, os.path.getsize("empty.db"))
    os.remove("empty.db")
    look()


def rereads():
    """Read the same paths after each way in which the copy can change where they lead."""
    root = os.getcwd()
    names = ["data/a.txt", "latest/weights.txt", "latest/../1/weights.txt", "steps/2/weights.txt", "data/link", "a.txt"]

    def read_all():
        for name in names:
            for path in (name, f"{root}/{name}"):
                try:
                    with open(path) as file:
                        print(name, file.name == path, file.read(), os.path.getsize(path))
                except OSError as error:
                    print(name, error.errno, error.filename == path)

    def write_in_fork():
        if not os.fork():
            Path("steps/2/weights.txt").write_text("of a fork")
            os._exit(0)
        os.wait()

    changes = [
        lambda: Path("last.txt").write_text("behind a link"),
        write_in_fork,
        lambda: os.system("ln -sfn steps/1 latest"),
        lambda: subprocess.run([sys.executable, "-c", "open('latest/weights.txt', 'w').write('of a child')"]),
        lambda: os.chdir("data"),
        lambda: os.chdir(".."),
        lambda: os.system(f"mv steps/2 old && ln -s {root}/steps/1 steps/2"),
        lambda: os.remove("data/a.txt"),
        lambda: shutil.rmtree("steps"),
    ]
    read_all()
    for change in changes:
        change()
        read_all()


def downloads():
    subprocess.run("mkdir corpus && echo tokens > corpus/valid.txt", shell=True, check=True)
    for name in ("corpus/train.txt", "last.txt"):
        Path(name).write_text("tokens")
    print(Path("corpus/train.txt").read_text())


if __name__ == "__main__":
    globals()[sys.argv[1]]()
