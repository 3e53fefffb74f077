package cmdline

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/stelelog/stele/internal/text/textfile"
	"github.com/stelelog/stele/transport"
)

// A File is a flag that names a credentials file. Its errors omit the path, in
// case the secret itself was given by mistake.
type File struct {
	Path string // empty if the flag was not given
	name string
}

// FileFlag defines a File. An empty value is an error, so that an unset shell
// variable does not turn security off.
func FileFlag(f *flag.FlagSet, name, usage string) *File {
	file := &File{name: name}
	f.Func(name, usage, func(path string) error {
		file.Path = path
		if path == "" {
			return errors.New("the path is empty")
		}
		return nil
	})
	return file
}

// NamedFile returns the File of a flag whose value comes from elsewhere, such as a variable.
func NamedFile(flag, path string) *File { return &File{Path: path, name: flag} }

// Given reports whether the flag was set.
func (f *File) Given() bool { return f.Path != "" }

// Name returns the flag, as messages name it.
func (f *File) Name() string { return "-" + f.name }

// In returns a file in the directory that f names.
func (f *File) In(name string) *File {
	return &File{Path: filepath.Join(f.Path, name), name: f.name + "'s " + name}
}

// Exists reports whether the file exists, or may.
func (f *File) Exists() bool {
	_, err := os.Stat(f.Path)
	return !errors.Is(err, fs.ErrNotExist)
}

// PEM returns the file's PEM text.
func (f *File) PEM() ([]byte, error) { return f.read(textfile.ReadPEM) }

// Text returns the file's text, in which each line ends with a line feed alone.
func (f *File) Text() (string, error) {
	text, err := f.read(textfile.Read)
	return strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(text)), err
}

func (f *File) read(read func(string) ([]byte, error)) ([]byte, error) {
	text, err := read(f.Path)
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		return nil, fmt.Errorf("-%s: cannot read it: %w", f.name, pathErr.Err)
	}
	return text, err
}

// Secret returns the file's single line, or "" if the flag was not given.
func (f *File) Secret() (string, error) {
	if !f.Given() {
		return "", nil
	}
	text, err := f.read(textfile.Read)
	if err != nil {
		return "", err
	}
	text = bytes.TrimSpace(text)
	if n := len(text); n < transport.MinSecret || n > transport.MaxSecret {
		return "", fmt.Errorf("-%s: the file holds %d characters: want %d to %d", f.name, n, transport.MinSecret, transport.MaxSecret)
	}
	if bytes.ContainsFunc(text, func(r rune) bool { return r < ' ' || r > '~' }) {
		return "", fmt.Errorf("-%s: want one line of ASCII text, such as the output of `openssl rand -hex 32`", f.name)
	}
	return string(text), nil
}
