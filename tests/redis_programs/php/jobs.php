<?php
// What the queue programs in PHP share. queue_load.py describes their protocol.

function run_job(int $number): void
{
    usleep(10_000);
    $jobs = getenv('JOBS_DIRECTORY');
    if (@unlink("$jobs/fail-$number")) {
        throw new RuntimeException('planned failure');
    }
    file_put_contents("$jobs/runs", "$number\n", FILE_APPEND);
}

function produce(callable $add): void
{
    while ($words = fscanf(STDIN, 'add %d %d')) {
        $add(...$words);
        echo "added\n";
    }
}
