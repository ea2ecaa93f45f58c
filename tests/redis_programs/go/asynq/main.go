// Asynq: asynq work|produce. queue_load.py describes the protocol.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/hibiken/asynq"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func square(_ context.Context, task *asynq.Task) error {
	time.Sleep(10 * time.Millisecond)
	jobs, number := os.Getenv("JOBS_DIRECTORY"), must(strconv.Atoi(string(task.Payload())))
	if os.Remove(fmt.Sprintf("%s/fail-%d", jobs, number)) == nil {
		return errors.New("planned failure")
	}
	runs := must(os.OpenFile(jobs+"/runs", os.O_APPEND|os.O_WRONLY, 0))
	defer runs.Close()
	must(fmt.Fprintln(runs, number))
	_, err := task.ResultWriter().Write([]byte(strconv.Itoa(number * number)))
	return err
}

func main() {
	server := must(asynq.ParseRedisURI(os.Getenv("REDIS_URL")))
	if os.Args[1] == "work" {
		config := asynq.Config{
			Concurrency:              4,
			DelayedTaskCheckInterval: time.Second,
			RetryDelayFunc:           func(int, error, *asynq.Task) time.Duration { return time.Second },
		}
		log.Fatal(asynq.NewServer(server, config).Run(asynq.HandlerFunc(square)))
	}
	client, inspector := asynq.NewClient(server), asynq.NewInspector(server)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if words := strings.Fields(lines.Text()); words[0] == "add" {
			delay := asynq.ProcessIn(must(time.ParseDuration(words[2] + "s")))
			task := asynq.NewTask("square", []byte(words[1]), asynq.Retention(time.Hour))
			fmt.Println(must(client.Enqueue(task, delay)).ID)
		} else {
			fmt.Println(string(must(inspector.GetTaskInfo("default", words[1])).Result))
		}
	}
}
