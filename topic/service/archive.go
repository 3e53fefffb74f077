package service

import (
	"context"
	"flag"

	"github.com/stelelog/stele/internal/cmdline"
	"github.com/stelelog/stele/topic/archive"
)

// archiveSource is the point of an archive that a new cluster is restored from.
type archiveSource struct {
	store archive.Store // nil if there is none
	query archive.Query
}

// define defines the flags. The returned function checks them after parsing. own is the store of -archive, or nil.
func (s *archiveSource) define(f *flag.FlagSet) func(own archive.Store) error {
	point := f.String("restore-archive", "", "the `point` of -archive that a new cluster is restored from: latest, a number, "+
		"or the last before a time such as 2030-01-02T15:04:05Z; HISTORY@ may precede it")
	from := f.String("restore-from", "", "`location` of the archive for -restore-archive, if it is not that of -archive")
	return func(own archive.Store) (err error) {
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
		s.store = own
		if *from != "" {
			if s.store, err = archive.Open(context.Background(), *from); err != nil {
				return cmdline.Usagef("-restore-from: %v", err)
			}
		}
		return nil
	}
}
