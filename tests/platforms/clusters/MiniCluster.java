import java.io.File;
import java.io.FileOutputStream;
import java.io.IOException;
import java.net.URI;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Files;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.DelegateToFileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.RawLocalFileSystem;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.hdfs.MiniDFSCluster;
import org.apache.hadoop.yarn.conf.YarnConfiguration;
import org.apache.hadoop.yarn.server.MiniYARNCluster;

/** Runs HDFS and YARN in the working directory, and writes the client configuration to the file args[0]. */
public class MiniCluster {
  public static void main(String[] args) throws Exception {
    LocalFiles.install();
    Configuration conf = new YarnConfiguration();
    conf.set("yarn.nodemanager.disk-health-checker.max-disk-utilization-per-disk-percentage", "100");
    conf.set("yarn.nodemanager.vmem-check-enabled", "false");
    conf.set("yarn.scheduler.capacity.root.queues", "default");
    conf.set("yarn.scheduler.capacity.root.default.capacity", "100");
    conf.set("yarn.scheduler.capacity.maximum-am-resource-percent", "1");
    conf.set("yarn.resourcemanager.bind-host", "127.0.0.1");
    conf.set("yarn.nodemanager.bind-host", "127.0.0.1");
    MiniDFSCluster dfs = new MiniDFSCluster.Builder(conf, new File("dfs").getAbsoluteFile()).build();
    MiniYARNCluster yarn = new MiniYARNCluster("yarn", 1, 1, 1);
    yarn.init(conf);
    yarn.start();
    yarn.waitForNodeManagersToConnect(120_000);

    Configuration client = new Configuration(false);
    client.set("fs.defaultFS", dfs.getURI().toString());
    client.set("dfs.replication", "1");
    for (String name : new String[] {"address", "scheduler.address", "webapp.address"}) {
      client.set("yarn.resourcemanager." + name, yarn.getConfig().get("yarn.resourcemanager." + name));
    }
    try (FileOutputStream file = new FileOutputStream("client.xml")) {
      client.writeXml(file);
    }
    new File("client.xml").renameTo(new File(args[0]));
    Thread.currentThread().join();
  }

  /** Without its native library, Hadoop starts a chmod process for each file that it unpacks. */
  public static class LocalFiles extends DelegateToFileSystem {
    public LocalFiles(URI uri, Configuration conf) throws Exception {
      super(URI.create("file:///"), new RawLocalFileSystem(), conf, "file", false);
    }

    @Override
    public void setPermission(Path path, FsPermission permission) throws IOException {
      Files.setAttribute(new File(path.toUri().getPath()).toPath(), "unix:mode", (int) permission.toShort());
    }

    static void install() throws IOException {
      Configuration conf = new Configuration(false);
      conf.set("fs.AbstractFileSystem.file.impl", LocalFiles.class.getName());
      try (FileOutputStream file = new FileOutputStream("local-files.xml")) {
        conf.writeXml(file);
      }
      URL[] directory = {new File("").getAbsoluteFile().toURI().toURL()};
      Thread.currentThread().setContextClassLoader(new URLClassLoader(directory, LocalFiles.class.getClassLoader()));
      Configuration.addDefaultResource("local-files.xml");
    }
  }
}
