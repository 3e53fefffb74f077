package service_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/service"
	"github.com/stelelog/stele/topic/typed"
)

func ExampleMain() {
	mails := typed.JSON[string]("mails", nil)
	service.Main(stele.Config{Cluster: "mailer"}, func(ctx context.Context, s *service.Service) error {
		month := stele.TopicConfig{Retention: stele.Retention{Age: 30 * 24 * time.Hour}}
		for _, name := range []string{mails.Name, "failed"} {
			if _, err := s.Node.EnsureTopic(ctx, name, month); err != nil {
				return err
			}
		}
		if _, err := s.Node.EnsureQueue(ctx, mails.Name, "sender", stele.QueueConfig{DeadLetter: "failed", MaxAttempts: 100}); err != nil {
			return err
		}
		s.WorkWith(mails.Name, "sender", queue.WorkConfig{Workers: 4}, mails.Worker(func(_ context.Context, to string) error {
			log.Print("mail to ", to)
			return nil
		}))
		return nil
	})
}

func ExampleService_RepeatWith() {
	service.Main(stele.Config{Cluster: "billing"}, func(_ context.Context, s *service.Service) error {
		cfg := service.RepeatConfig{Timeout: 2 * time.Hour, NoOverlap: true}
		s.RepeatWith("invoices", "CRON_TZ=Europe/Berlin 0 9 1 * *", cfg, func(_ context.Context, due time.Time) error {
			log.Print("sending the invoices of ", due.Month())
			return nil
		})
		return nil
	})
}

// A program that opens its node itself can still have its workers supervised and drained.
func ExampleStart() {
	ctx := context.Background()
	dir, _ := os.MkdirTemp("", "example")
	defer os.RemoveAll(dir)
	node, err := stele.Open(ctx, stele.Config{Dir: dir})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close(ctx)

	greetings, received := typed.JSON[string]("greetings", nil), make(chan string)
	s, err := service.Start(ctx, node, service.Config{}, func(ctx context.Context, s *service.Service) error {
		s.Consume(stele.ConsumerConfig{Group: "printer", Topics: []string{greetings.Name}}, greetings.Consumer(func(_ context.Context, text string) error {
			received <- text
			return nil
		}))
		_, err := node.EnsureTopic(ctx, greetings.Name, stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}})
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
	defer s.Stop(ctx)

	if err := s.Transact(ctx, func(ctx context.Context, tx *stele.Tx) error { return greetings.Add(ctx, tx, "hello") }); err != nil {
		log.Fatal(err)
	}
	fmt.Println(<-received)
	// Output: hello
}
