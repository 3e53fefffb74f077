package stele_test

import (
	"context"
	"fmt"
	"log"
	"strings"

	"github.com/stelelog/stele"
)

func ExampleQueue_Jobs() {
	var q *stele.Queue // from Node.OpenQueue
	for job, err := range q.Jobs(context.Background(), stele.JobDelayed) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s: attempt %d at %v\n", job.Value, job.Attempts+1, job.Until)
	}
}

func ExampleQueue_DeadLetters() {
	var q *stele.Queue // from Node.OpenQueue
	ctx := context.Background()
	for letter, err := range q.DeadLetters(ctx, stele.FromStart()) {
		if err == nil && !letter.Redriven && strings.Contains(letter.Error, "timeout") {
			_, err = q.RedriveLetter(ctx, letter.Offset)
		}
		if err != nil {
			log.Fatal(err)
		}
	}
}

func ExampleQueue_RedriveIf() {
	var q *stele.Queue // from Node.OpenQueue
	n, err := q.RedriveIf(context.Background(), func(l stele.QueueDeadLetter) bool { return strings.Contains(l.Error, "timeout") })
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(n, "jobs are queued again")
}
