package slowdisk

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	diskSize  = 64 << 30 // the image is sparse
	blockSize = 4096
	childFuse = 3 // the descriptor of the child's first extra file
)

// Run runs cmd in a new mount namespace and serves its disk until it exits. The command
// must call Mount with the same dir. Run leaves files in dir for the caller to remove.
// It replaces cmd.ExtraFiles and cmd.SysProcAttr.
func Run(cmd *exec.Cmd, dir string, bytesPerSecond float64) error {
	image, err := createImage(filepath.Join(dir, "image"))
	if err != nil {
		return err
	}
	defer image.Close()
	// os.Open would add the descriptor to the poller, which fails before the mount.
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open /dev/fuse: %w", err)
	}
	fuse := os.NewFile(uintptr(fd), "/dev/fuse")
	defer fuse.Close()

	s := &server{fuse: fuse, image: image, pacer: pacer{bytesPerSecond: bytesPerSecond}}
	served := make(chan error, 1)
	go func() { served <- s.serve() }()
	cmd.ExtraFiles = []*os.File{fuse}
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS} // also makes all mounts private
	err = cmd.Run()
	s.exited.Store(true)
	return errors.Join(err, <-served)
}

// createImage formats a new file and opens it for direct I/O.
func createImage(path string) (*os.File, error) {
	if err := errors.Join(os.WriteFile(path, nil, 0o600), os.Truncate(path, diskSize)); err != nil {
		return nil, err
	}
	mkfs := exec.Command("mkfs.ext4", "-q", "-F", "-b", fmt.Sprint(blockSize), "-E", "nodiscard,lazy_itable_init=1,lazy_journal_init=1", path)
	if out, err := mkfs.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("mkfs.ext4: %w: %s", err, out)
	}
	return os.OpenFile(path, os.O_RDWR|unix.O_DIRECT, 0)
}

// Mount mounts the disk in a process that Run started, and returns its root directory.
func Mount(dir string) (root string, err error) {
	own, ownErr := os.Readlink("/proc/self/ns/mnt")
	parent, parentErr := os.Readlink(fmt.Sprintf("/proc/%d/ns/mnt", os.Getppid()))
	if err := errors.Join(ownErr, parentErr); err != nil {
		return "", err
	}
	if own == parent {
		return "", errors.New("the process has no mount namespace of its own")
	}

	file := filepath.Join(dir, "device")
	root = filepath.Join(dir, "mount")
	if err := errors.Join(os.WriteFile(file, nil, 0o600), os.Mkdir(root, 0o755)); err != nil {
		return "", err
	}

	options := fmt.Sprintf("fd=%d,rootmode=%o,user_id=%d,group_id=%d", childFuse, unix.S_IFREG, os.Getuid(), os.Getgid())
	err = unix.Mount("slowdisk", file, "fuse", unix.MS_NOSUID|unix.MS_NODEV, options)
	unix.Close(childFuse) // so that I/O fails if the parent dies, rather than hangs
	if err != nil {
		return "", fmt.Errorf("mount FUSE: %w", err)
	}

	loop, err := attachLoop(file)
	if err != nil {
		return "", fmt.Errorf("attach a loop device: %w", err)
	}
	defer loop.Close()

	// noinit_itable keeps the kernel from zeroing inode tables during the measurement.
	if err := unix.Mount(loop.Name(), root, "ext4", unix.MS_NOSUID|unix.MS_NODEV, "noinit_itable"); err != nil {
		return "", fmt.Errorf("mount ext4: %w", err)
	}
	return root, nil
}

// attachLoop attaches a file to a free loop device, which detaches at its last close.
func attachLoop(path string) (*os.File, error) {
	fd, err := unix.Open(path, unix.O_RDWR|unix.O_DIRECT|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)
	if err := unix.Fstat(fd, new(unix.Stat_t)); err != nil { // tells the kernel the size
		return nil, err
	}

	control, err := os.OpenFile("/dev/loop-control", os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer control.Close()

	config := unix.LoopConfig{
		Fd:   uint32(fd),
		Size: blockSize,
		Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_AUTOCLEAR | unix.LO_FLAGS_DIRECT_IO},
	}

	for attempt := 1; ; attempt++ {
		n, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
		if err != nil {
			return nil, err
		}
		loop, err := os.OpenFile(fmt.Sprint("/dev/loop", n), os.O_RDWR, 0)
		if err != nil {
			return nil, err
		}

		if err = unix.IoctlLoopConfigure(int(loop.Fd()), &config); err == nil {
			return loop, nil
		}
		loop.Close()
		if err != unix.EBUSY || attempt == 5 { // EBUSY: another process took the device first
			return nil, err
		}
	}
}
