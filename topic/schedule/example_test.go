package schedule_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"
	_ "time/tzdata" // for machines without a database of time zones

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
	_, err = node.EnsureTopic(ctx, "unpaid", stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}})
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

// openScheduler starts a node with a scheduler and the topic "reports".
func openScheduler(ctx context.Context) (s *schedule.Scheduler, closeNode func()) {
	dir, err := os.MkdirTemp("", "stele")
	check(err)
	node, err := stele.Open(ctx, stele.Config{Dir: dir})
	check(err)
	_, err = node.EnsureTopic(ctx, "reports", stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}})
	check(err)
	s, err = schedule.Open(ctx, node, "app", schedule.Config{})
	check(err)
	return s, func() {
		check(node.Close(ctx))
		check(os.RemoveAll(dir))
	}
}

// Every instance of a service declares the same recurring job when it starts.
func ExampleScheduler_Add_recurring() {
	ctx := context.Background()
	s, closeNode := openScheduler(ctx)
	defer closeNode()

	check(s.Add(ctx, schedule.Item{ID: "monthly", Topic: "reports", Repeat: "CRON_TZ=Asia/Tokyo 30 9 1 * *"}))
	it, _, err := s.Get(ctx, "monthly")
	check(err)
	fmt.Println(it.At.Format("next on day 2 at 15:04 MST"))
	// Output: next on day 1 at 00:30 UTC
}

// However often a customer's data changes within an hour, one report is built.
func ExampleScheduler_AddIfAbsent() {
	ctx := context.Background()
	s, closeNode := openScheduler(ctx)
	defer closeNode()

	for range 2 {
		added, err := s.AddIfAbsent(ctx, schedule.Item{ID: "customer-7", Topic: "reports", After: time.Hour})
		check(err)
		fmt.Println("added:", added)
	}
	// Output:
	// added: true
	// added: false
}

func ExampleScheduler_All() {
	ctx := context.Background()
	s, closeNode := openScheduler(ctx)
	defer closeNode()
	check(s.Add(ctx,
		schedule.Item{ID: "customer-7", Topic: "reports", After: time.Hour},
		schedule.Item{ID: "summary", Topic: "reports", Repeat: "@yearly"},
	))

	for it, err := range s.All(ctx) {
		check(err)
		fmt.Printf("%s goes to %s, repeat: %q\n", it.ID, it.Topic, it.Repeat)
	}
	// Output:
	// summary goes to reports, repeat: "@yearly"
	// customer-7 goes to reports, repeat: ""
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
