package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
	"github.com/stelelog/stele/topic/admin/internal/inspect"
)

func (s *shownRecords) offline(ctx context.Context, dir string, source stele.QuarantineSource) error {
	return withOffline(dir, func(off *storage.Offline) error {
		frames, err := off.ReadQuarantined(source.Dir, source.Partition, source.Replica)
		if err != nil {
			return err
		}
		r := topic.NewQuarantineReader(frames, source.From)
		defer r.Close()

		for record, err := range r.Records(ctx) {
			if err != nil {
				return err
			}
			raw := api.RawOf(source.Partition, record.Offset, &record.Record)
			if !s.line(&raw) {
				break
			}
		}
		return nil
	})
}

// reclaimByHand removes a directory that a person names in full. That is no call of
// the library, which has none without a proof.
func reclaimByHand(dir, entry string, yes bool, out io.Writer) error {
	return withOffline(dir, func(off *storage.Offline) error {
		e, err := off.Describe(entry)
		if err != nil {
			return err
		}
		q := api.QuarantinedOf(&stele.Quarantined{QuarantineEntry: e})
		showQuarantined(&q, out, 0)

		path := filepath.Join(dir, "quarantine", q.Dir)
		if info, err := os.Lstat(path); err != nil || !info.IsDir() {
			return errors.Join(err, fmt.Errorf("%s is no directory", path))
		}
		if !yes {
			fmt.Fprintln(out, "Nothing was removed: with -yes it goes, for ever")
			return nil
		}

		if err := os.RemoveAll(path); err != nil {
			return err
		}
		fmt.Fprintf(out, "%s is gone\n", path)
		return nil
	})
}

const quarantineAdoptAbout = `
Adopt assigns a directory to a topic, by writing the marker file that identifies the topic.
Use it for a directory that has lost its marker, or that you copied into quarantine/ under a
name that ends with ~ and a number. The node must be stopped.

The command verifies that the contents are intact and consistent, and reports what it found.
It writes the marker only with -yes. The directory stays in quarantine and is never served.
To get its records, start the node and run "{cli} quarantine restore".
`

func runQuarantineAdopt(ctx context.Context, args []string, io console) error {
	f := newFlags("quarantine adopt", quarantineAdoptAbout, io)
	var cfg stele.AdoptConfig
	f.StringVar(&cfg.Dir, "dir", "", "data `directory` of the stopped node")
	entry := f.String("entry", "", "`name` of the directory, as shown by quarantine list, or topics/NAME")
	f.StringVar(&cfg.Topic, "topic", "", "`name` of the topic that the directory belongs to")
	incarnation := f.String("incarnation", "",
		"the topic's incarnation `id`, 32 hexadecimal digits that distinguish topics with the same name")
	replica := f.Uint64("replica", 0, "if the directory holds the files of a single log, the `number` of that log's replica")
	partition := f.Uint64("partition", 0, "with -replica, the `number` of the partition that the log belongs to")
	yes := f.Bool("yes", false, "write the marker; without this flag, nothing is changed")

	return f.ask(args, func() string {
		id, err := storage.ParseIncarnation(*incarnation)
		switch {
		case f.json():
			return "-json does not go with adopt"
		case cfg.Dir == "":
			return "-dir is missing: the node's data directory"
		case *entry == "":
			return "-entry is missing: list -dir prints the names"
		case err != nil:
			return fmt.Sprintf("-incarnation: %v", err)
		case *partition > math.MaxUint32:
			return fmt.Sprintf("-partition %d: want a number from 0", *partition)
		}

		cfg.FS = newOwnerFS(cfg.Dir)
		cfg.Incarnation = id
		cfg.Entry = *entry
		cfg.DryRun = !*yes
		cfg.Replica = storage.ReplicaID(*replica)
		cfg.Partition = uint32(*partition)
		return ""
	}, func(*client.Client) error {
		got, err := stele.Adopt(ctx, cfg)
		if err != nil {
			return err
		}

		for _, l := range got.Logs {
			fmt.Fprintf(io.out, "  partition %d: replica %d, whole, offsets %d to %d\n", l.Partition, l.Replica, l.Start, l.End)
		}
		if cfg.DryRun {
			fmt.Fprintf(io.out, "Nothing was changed: with -yes it is %s\n", got.Dir)
			return nil
		}
		fmt.Fprintf(io.out, "%s is adopted: restore it when the node runs\n", got.Dir)
		return nil
	})
}

// offlineQuarantine is what is in quarantine in the directory of a stopped node.
func offlineQuarantine(dir string) (a api.QuarantineAnswer, err error) {
	err = withOffline(dir, func(off *storage.Offline) error {
		a.Node = off.Identity.Name
		a.Quarantined = []api.QuarantinedInfo{}
		for _, d := range off.Quarantined {
			e, err := off.Describe(d.Dir)
			if err != nil {
				return err
			}
			a.Quarantined = append(a.Quarantined, api.QuarantinedOf(&stele.Quarantined{QuarantineEntry: e}))
		}
		return nil
	})
	return a, err
}

// withOffline calls f with what the directory of a stopped node holds, which is locked
// meanwhile.
func withOffline(dir string, f func(off *storage.Offline) error) error {
	dir = filepath.Clean(dir)
	if err := inspect.IsNodeDir(dir); err != nil {
		return err
	}
	unlock, err := inspect.LockStopped(dir)
	if err != nil {
		return err
	}
	defer unlock()
	off, err := storage.ReadOffline(storage.DiskFS(), dir)
	if err != nil {
		return err
	}
	return f(off)
}
