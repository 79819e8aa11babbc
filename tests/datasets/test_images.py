"""Pictures by class: the digits, and a folder with broken and foreign files."""

from pathlib import Path

import numpy as np
import pytest

from workbench.config import ConfigError, DataConfig, RunConfig, load
from workbench.config.idle_settings import idle_in
from workbench.datasets import batch, check_text, heldout, open_text
from workbench.datasets.images import Images

Image = pytest.importorskip("PIL.Image", reason="pictures of a folder need Pillow")


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Ten pictures of each of three colours, in several formats and sizes."""
    root = tmp_path_factory.mktemp("colours")
    for label, colour in {"red": (200, 0, 0), "green": (0, 200, 0), "blue": (0, 0, 200)}.items():
        (root / label).mkdir()
        for number in range(10):
            image = Image.new("RGB", (20 + number, 30), colour)
            image.save(root / label / f"{number}.{('png', 'jpg', 'gif')[number % 3]}")
    whole = (root / "red" / "0.png").read_bytes()
    (root / "red" / "cut.png").write_bytes(whole[: len(whole) // 2])
    (root / "green" / "notes.txt").write_text("no picture")
    (root / "loose.png").write_bytes(whole)
    return root


def opened(config: RunConfig) -> Images:
    corpus = open_text(config.data)
    assert isinstance(corpus, Images)
    return corpus


def test_a_glob_for_the_validation_set_is_said_to_have_no_effect(folder: Path) -> None:
    config = RunConfig().set({"model": "vit", "data.path": str(folder)})
    assert idle_in(config, "virtual") == []
    (note,) = idle_in(config.set({"data.validation": "*.png"}), "virtual")
    assert note.startswith("data.validation ")


def test_a_folder_gives_each_image_with_its_class(folder: Path) -> None:
    config = load(**{"model": "vit", "data.source": "path", "data.path": str(folder), "data.holdout_every": 5})
    assert (config.model.classes, config.model.seq_len, config.data.files) == (3, 64, "pictures")
    images = opened(config)
    check_text(images, config)
    assert images.classes == ("blue", "green", "red")
    drawn = batch(images, 0, 0, 1, 12, 64)
    assert drawn.shape == (12, 32 * 32 * 3 + 2) and drawn.dtype == np.uint8
    for row in drawn:
        strongest = row[:-2].reshape(-1, 3).mean(0).argmax()
        assert ("red", "green", "blue")[strongest] == images.classes[row[-2]]
    assert batch(images, 0, 0, 1, 2, 64, accumulation=3).shape == (3, 2, 3074)
    assert heldout(images, 3, 2, 64).shape == (3, 2, 3074)
    assert sorted(row["split"] for row in images.manifest).count("heldout") == 6


def test_damaged_and_stray_files_are_skipped_by_name(folder: Path) -> None:
    warnings = opened(load(**{"model": "vit", "data.source": "path", "data.path": str(folder)})).warnings
    for name, cause in (("red/cut.png", "damaged"), ("green/notes.txt", "not an image"), ("loose.png", "class")):
        (warning,) = [warning for warning in warnings if warning.startswith(name)]
        assert cause in warning


def test_a_folder_with_one_class_is_refused_by_name(folder: Path) -> None:
    config = DataConfig(source="path", path=str(folder / "red"), files="pictures")
    with pytest.raises(ConfigError, match="holds no images"):
        open_text(config)
    (folder.parent / "one").mkdir()
    (folder.parent / "one" / "red").symlink_to(folder / "red")
    single = folder.parent / "single"
    (single / "red").mkdir(parents=True)
    (single / "red" / "0.png").write_bytes((folder / "red" / "0.png").read_bytes())
    with pytest.raises(ConfigError, match="one class, red"):
        open_text(DataConfig(source="path", path=str(single), files="pictures"))


def test_digits_are_held_out_at_the_end() -> None:
    digits = opened(load(model="vit"))
    assert (digits.train.choices(16), digits.heldout.choices(16)) == (1438, 359)
    rows = digits.train.windows(np.arange(10), 0)
    assert rows.shape == (10, 8 * 8 * 3 + 2) and rows[:, -2].tolist() == list(range(10))


def test_images_and_text_go_to_their_own_models() -> None:
    with pytest.raises(ConfigError, match="--model vit") as refused:
        load(data="digits")
    assert (refused.value.code, refused.value.key) == ("conflict", "model.kind")
    with pytest.raises(ConfigError, match=r"'vit'.*text") as refused:
        load(model="vit", data="stdlib")
    assert (refused.value.code, refused.value.key) == ("conflict", "model.kind")
    with pytest.raises(ConfigError, match=r"--set model.seq_len=4\)") as refused:
        load(model="vit").set({"model.patch": 4})
    assert (refused.value.code, refused.value.key) == ("conflict", "model.seq_len")


def save(root: Path, *folders: str, count: int = 4) -> None:
    for name in folders:
        (root / name).mkdir(parents=True)
        for number in range(count):
            Image.new("L", (8, 8), 200 if "light" in name else 30).save(root / name / f"{number}.png")


@pytest.mark.parametrize("layout", ["{split}/{label}", "seg_{split}/{label}", "{label}/{split}"])
def test_train_and_val_are_splits_not_classes(layout: str, tmp_path: Path) -> None:
    for split, count in (("train", 4), ("val", 2), ("test", 1)):
        save(tmp_path, *(layout.format(split=split, label=label) for label in ("a", "b", "c", "light")), count=count)
    for path in (tmp_path, tmp_path / "*"):
        config = load(model="vit", data=path)
        images = opened(config)
        assert images.classes == ("a", "b", "c", "light") and config.model.classes == 4
        assert len(images.train.files) == 16 and all("train" in name for name in images.train.files.names)
        rows = images.heldout.windows(np.arange(images.heldout.choices(0)), 0)
        assert rows[:, -2].tolist() == [0, 0, 1, 1, 2, 2, 3, 3] and rows[:, 0].tolist() == [30] * 6 + [200] * 2
        assert "light 4" in images.describe()


def test_a_class_may_be_called_train(tmp_path: Path) -> None:
    save(tmp_path, "bus", "train")
    assert opened(load(model="vit", data=tmp_path)).classes == ("bus", "train")


@pytest.mark.parametrize(
    ("folders", "named"), [(("train/a", "train/b", "val/images"), "val/images"), (("train", "val"), "train/0.png")]
)
def test_splits_without_matching_classes_are_refused(folders: tuple[str, ...], named: str, tmp_path: Path) -> None:
    save(tmp_path, *folders)
    with pytest.raises(ConfigError, match=named):
        opened(load(model="vit", data=tmp_path))


@pytest.mark.parametrize(
    ("mode", "suffix", "colours", "shown"),
    [
        ("I;16", "png", (30 * 257, 200 * 257), (30, 200)),
        ("I;16B", "tiff", (30 * 257, 200 * 257), (30, 200)),
        ("I", "pgm", (30 * 257, 200 * 257), (30, 200)),
        ("I", "tiff", (200_000, 1_000_000), (51, 255)),
        ("F", "tiff", (0.2, 0.8), (51, 204)),
        ("RGBA", "png", ((0, 0, 0, 255), (0, 0, 0, 0)), (0, 128)),
        ("LA", "png", ((255, 0), (255, 255)), (128, 255)),
        ("P", "png", ((0, 0, 0), (9, 9, 9)), (128, 128)),
        ("CMYK", "tiff", ((0, 0, 0, 255), (0, 0, 0, 0)), (0, 255)),
        ("LAB", "tiff", ((0, 128, 128), (255, 128, 128)), (0, 255)),
        ("1", "png", (0, 1), (0, 255)),
    ],
)
def test_every_mode_gives_what_a_viewer_shows(
    mode: str, suffix: str, colours: tuple[object, ...], shown: tuple[int, int], tmp_path: Path
) -> None:
    for label, colour in zip("ab", colours, strict=True):
        (tmp_path / label).mkdir()
        options = {"transparency": 0} if mode == "P" else {}
        Image.new(mode, (9, 9), colour).save(tmp_path / label / f"0.{suffix}", **options)
    images = opened(load(model="vit", data=tmp_path))
    for stream in (images.train, images.heldout):
        (row,) = stream.windows(np.arange(1), 0)
        np.testing.assert_allclose(row[:-2].astype(int), shown[row[-2]], atol=1)


def test_a_stored_run_keeps_the_classes_that_it_had(tmp_path: Path) -> None:
    save(tmp_path, "train/a", "train/b", "val/a", "val/b")
    assert opened(load(**{"model": "vit", "data": tmp_path, "data.format": "raw"})).classes == ("train", "val")
