package main

import (
	"embed"
	"errors"
	"fmt"
	"io/fs"
	"strings"
)

//go:embed list
var listFiles embed.FS

// A mutant is an entry of the list.
type mutant struct {
	name, pos string
	pkg       string
	edits     []edit

	testPkg, run string
	flags        []string
	long         bool
	redundant    string
}

type edit struct{ find, with string }

// readList parses list/*.txt.
func readList(fsys fs.FS) ([]*mutant, error) {
	files, err := fs.Glob(fsys, "list/*.txt")
	if err != nil {
		return nil, err
	}
	var list []*mutant
	for _, file := range files {
		text, err := fs.ReadFile(fsys, file)
		if err != nil {
			return nil, err
		}
		more, err := parseList(file, string(text))
		if err != nil {
			return nil, err
		}
		list = append(list, more...)
	}
	seen := map[string]bool{}
	for _, m := range list {
		if seen[m.name] {
			return nil, fmt.Errorf("%s: a second entry is named %q", m.pos, m.name)
		}
		seen[m.name] = true
	}
	return list, nil
}

func parseList(file, text string) (list []*mutant, err error) {
	lines := strings.Split(text, "\n")
	for i := 0; i < len(lines); i++ {
		line := lines[i]
		pos := fmt.Sprint(file, ":", i+1)
		if s := strings.TrimSpace(line); s == "" || s[0] == '#' {
			continue
		}
		if line[0] != '\t' {
			list = append(list, &mutant{name: line, pos: pos})
			continue
		}
		if len(list) == 0 {
			return nil, fmt.Errorf("%s: a field before the first name", pos)
		}

		// Lines that begin with two tabs continue the field.
		for ; i+1 < len(lines) && strings.HasPrefix(lines[i+1], "\t\t"); i++ {
			line += "\n" + lines[i+1]
		}
		key := strings.Fields(line)[0]
		if err := list[len(list)-1].set(key, strings.TrimSpace(strings.TrimSpace(line)[len(key):])); err != nil {
			return nil, fmt.Errorf("%s: %w", pos, err)
		}
	}

	for _, m := range list {
		if m.pkg == "" || len(m.edits) == 0 || (m.run == "") == (m.redundant == "") {
			return nil, fmt.Errorf("%s: an entry needs in, find, and either test or redundant", m.pos)
		}
	}
	return list, nil
}

func (m *mutant) set(key, value string) error {
	switch key {
	case "in":
		m.pkg = value
	case "find":
		m.edits = append(m.edits, edit{find: value})
	case "with":
		if len(m.edits) == 0 {
			return errors.New("with before find")
		}
		m.edits[len(m.edits)-1].with = value
	case "test":
		words := strings.Fields(value)
		if len(words) < 2 {
			return errors.New("test needs a package and a pattern")
		}
		m.testPkg = words[0]
		m.run = words[1]
		m.flags = words[2:]
	case "long":
		m.long = true
	case "redundant":
		m.redundant = value
	default:
		return fmt.Errorf("unknown field %q", key)
	}
	return nil
}
