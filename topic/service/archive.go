package service

import (
	"context"
	"flag"
	"os"

	"github.com/stelelog/stele/internal/cmdline"
	"github.com/stelelog/stele/topic/archive"
	"github.com/stelelog/stele/topic/backup"
)

// archiveSource is the point of an archive that a new cluster is restored from.
type archiveSource struct {
	store archive.Store // nil if there is none
	own   bool          // store is that of -archive
	query archive.Query // its Discard also applies to backup files
}

// define defines the flags. The returned function checks them after parsing. own is the store of -archive, or nil.
func (s *archiveSource) define(f *flag.FlagSet) func(own archive.Store) error {
	point := f.String("restore-archive", "", "the `point` of -archive that a new cluster is restored from: latest, a number, "+
		"or the last before a time such as 2030-01-02T15:04:05Z; HISTORY@ may precede it")
	from := f.String("restore-from", "", "`location` of the archive for -restore-archive, if it is not that of -archive")
	discard := f.String("restore-discard", "", "`histories` of the archive whose newer data a restore may give up, as its refusal names them")
	return func(own archive.Store) (err error) {
		s.query.Discard = *discard
		switch {
		case *point == "" && *from == "":
			return nil
		case *point == "":
			return cmdline.Usagef("-restore-from needs -restore-archive, such as latest")
		case *from == "" && own == nil:
			return cmdline.Usagef("-restore-archive needs -archive or -restore-from")
		}
		if err := s.query.UnmarshalText([]byte(*point)); err != nil {
			return cmdline.Usagef("-restore-archive: %v", err)
		}
		s.store, s.own = own, *from == ""
		if *from != "" {
			if s.store, err = archive.Open(context.Background(), *from); err != nil {
				return cmdline.Usagef("-restore-from: %v", err)
			}
		}
		return nil
	}
}

// checkOwnArchive refuses to restore a new cluster from backup files or another archive if -archive has newer
// data, as it has when those flags were left in place. archive.RestoreOnce checks the store that it reads.
func (p *process) checkOwnArchive(ctx context.Context) error {
	own := p.node.Archive.Store
	if own == nil || p.source.own {
		return nil
	}
	topics, err := p.Node.ListTopics(ctx) // linearizable, and no newer than the record of a restore
	if err != nil || len(topics) > 0 || backup.Internals().Restored(p.Node) {
		return err
	}
	histories, err := archive.Histories(ctx, own)
	if err != nil || len(histories) == 0 {
		return err
	}
	point, err := p.restorePoint(ctx)
	if err != nil {
		return err
	}
	return archive.CheckRollback(ctx, own, point, p.source.query.Discard)
}

// restorePoint returns the point that the flags select. Backup files have only a time, and are read whole.
func (p *process) restorePoint(ctx context.Context) (archive.Point, error) {
	if p.source.store != nil {
		return archive.Find(ctx, p.source.store, p.source.query)
	}
	last, err := os.Open(p.restore[len(p.restore)-1])
	if err != nil {
		return archive.Point{}, err
	}
	defer last.Close()
	summary, err := backup.Verify(last)
	return archive.Point{Time: summary.Time}, err
}
