package backup_test

import (
	"bytes"
	"context"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/backup"
)

func Example() {
	check := func(_ any, err error) {
		if err != nil {
			log.Fatal(err)
		}
	}
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "stele")
	check(dir, err)
	defer os.RemoveAll(dir)

	source, err := stele.Open(ctx, stele.Config{Dir: filepath.Join(dir, "source")})
	check(source, err)
	defer source.Close(ctx)
	check(source.EnsureTopic(ctx, "orders", stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}}))
	producer, err := source.NewProducer(stele.ProducerConfig{})
	check(producer, err)
	defer producer.Close(ctx)

	// Take a full backup, and later an increment.
	var monday, tuesday bytes.Buffer
	check(producer.Produce(ctx, "orders", stele.Record{Value: []byte("tea")}))
	full, err := backup.Write(ctx, source, &monday, backup.Config{})
	check(full, err)
	check(producer.Produce(ctx, "orders", stele.Record{Value: []byte("milk")}))
	check(backup.Write(ctx, source, &tuesday, backup.Config{Since: full.Cursor}))

	// Restore both into another cluster.
	target, err := stele.Open(ctx, stele.Config{Dir: filepath.Join(dir, "target")})
	check(target, err)
	defer target.Close(ctx)
	check(backup.Restore(ctx, target, backup.RestoreConfig{}, &monday, &tuesday))

	reader, err := target.NewReader(ctx, stele.TopicPartition{Topic: "orders"}, stele.FromStart())
	check(reader, err)
	defer reader.Close()
	for record, err := range reader.Records(ctx) {
		check(record, err)
		fmt.Printf("%d %s\n", record.Offset, record.Value)
		if reader.Offset() == reader.HighWatermark() {
			break
		}
	}
	// Output:
	// 0 tea
	// 1 milk
}
