"""The jobs of real_jobs.py, and their inputs. All inputs and all results differ."""

import os
import struct
import subprocess
import wave
from functools import lru_cache, partial
from typing import Callable, NamedTuple, Optional

FFMPEG = "ffmpeg -nostdin -v error"
PHOTO = (
    "/usr/bin/convert -size 400x300 -seed 1 plasma: -resize {}"
    " -attenuate 0.3 +noise Gaussian -quality 90 -sampling-factor 2x2 jpg:-"
)
# Tones over noise, which compress as little as music does.
SONG = (
    f"{FFMPEG} -f lavfi -i anoisesrc=d=75:c=pink:r=44100:seed=1"
    " -f lavfi -i anoisesrc=d=75:c=brown:r=44100:seed=2 -f lavfi -i sine=440:4:d=75"
    " -filter_complex '[1][2]amix[b];[0][b]amerge' -f s16le -"
)
CLIP = (
    f"{FFMPEG} -f lavfi -i testsrc2=s=1280x720:d=2.4,noise=alls=9:allf=t"
    " -c:v mpeg2video -q:v 3 -threads 1 -bitexact -metadata title=00000000"
    " -write_crc32 0 -f matroska -"
)
LOG = """awk 'BEGIN { srand(1); for (n = 0; n < 100000; n++)
    printf "10.0.%d.%d [%d] GET /shop/item/%d HTTP/1.1 200 %d Mozilla/5.0\\n",
    rand() * 9, rand() * 250, 1.7e9 + n, rand() * 5000, rand() * 90000 }'"""


@lru_cache()
def output_of(command):
    return subprocess.check_output(command, shell=True)


def with_comment(photo, number):
    """`convert` copies the comment into its result."""
    return photo[:2] + struct.pack(">HH8s", 0xFFFE, 10, b"%8d" % number) + photo[2:]


def write_photo(path, number):
    path.write_bytes(with_comment(output_of(PHOTO.format("3200x2400")), number))


def write_small_photo(path, number):
    path.write_bytes(with_comment(output_of(PHOTO.format("800x600")), number))


def write_song(path, number):
    samples, start = output_of(SONG), 4 * 1009 * number
    with wave.open(str(path), "wb") as file:
        file.setparams((2, 2, 44100, 0, "NONE", ""))
        file.writeframes(samples[start:] + samples[:start])


def write_clip(path, number):
    """ffmpeg copies the title into its result."""
    path.write_bytes(output_of(CLIP).replace(b"00000000", b"%08d" % number, 1))


def write_log(path, number):
    path.write_bytes(output_of(LOG).replace(b"shop", b"%d" % number))


def write_noise(megabytes, path, number):
    path.write_bytes(b"%8d" % number + _noise(megabytes))


@lru_cache(1)
def _noise(megabytes):
    return os.urandom(megabytes * 10**6)


class Job(NamedTuple):
    """Task N reads `source`, if there is one, and writes N.out."""

    line: str
    source: str = ""
    write: Optional[Callable] = None


JOBS = {
    "frames": Job(
        "convert -limit thread 1 -size 960x540 -seed {} plasma: -paint 10 jpg:{}.out"
    ),
    "clips": Job(
        FFMPEG + " -threads 1 -i {}.mkv -vf scale=854:-2 -c:v libx264 -threads 1"
        " -crf 26 -f mp4 {}.out",
        "{}.mkv",
        write_clip,
    ),
    "songs": Job("lame --quiet -h {}.wav {}.out", "{}.wav", write_song),
    "photos": Job(
        "convert -limit thread 1 {}.jpg -resize 50% jpg:{}.out", "{}.jpg", write_photo
    ),
    "thumbnails": Job(
        "convert -limit thread 1 {}.jpg -resize 25% jpg:{}.out",
        "{}.jpg",
        write_small_photo,
    ),
    "logs": Job("xz <{}.log >{}.out", "{}.log", write_log),
    "checksums": Job("sha512sum {}.bin >{}.out", "{}.bin", partial(write_noise, 40)),
    "halves": Job(
        "gzip -1n <{}.bin | head -c 100MB >{}.out", "{}.bin", partial(write_noise, 200)
    ),
}


def write_inputs(folder, job, numbers):
    """Create the inputs of some tasks, and take them out of the page cache."""
    paths = {n: folder / job.source.format(n) for n in numbers if job.source}
    for number, path in paths.items():
        job.write(path, number)
    subprocess.check_call(["sync", "-f", str(folder)])
    for path in paths.values():
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
