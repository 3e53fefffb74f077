package schedule_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/schedule"
)

// Schedule two reminders, and cancel one of them.
func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "stele")
	check(err)
	defer os.RemoveAll(dir)
	node, err := stele.Open(ctx, stele.Config{Dir: dir})
	check(err)
	defer node.Close(ctx)
	_, err = node.CreateTopic(ctx, "unpaid", stele.TopicConfig{})
	check(err)

	reminders, err := schedule.Open(ctx, node, "reminders", schedule.Config{})
	check(err)
	check(reminders.Add(ctx,
		schedule.Item{ID: "17", Topic: "unpaid", After: 24 * time.Hour, Record: stele.Record{Value: []byte("order 17")}},
		schedule.Item{ID: "18", Topic: "unpaid", After: 10 * time.Millisecond, Record: stele.Record{Value: []byte("order 18")}},
	))
	canceled, err := reminders.Cancel(ctx, "17")
	check(err)
	fmt.Println("canceled:", canceled)

	reader, err := node.NewReader(ctx, stele.TopicPartition{Topic: "unpaid"}, stele.FromStart())
	check(err)
	defer reader.Close()
	for record, err := range reader.Records(ctx) {
		check(err)
		fmt.Printf("%s is due\n", record.Value)
		break
	}
	// Output:
	// canceled: true
	// order 18 is due
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
