<!-- Every Java library, pinned; jars.py downloads them into .jars/ and sets spark.series, such as 4.2. -->
<ivy-module version="2.0" xmlns:m="http://ant.apache.org/ivy/maven">
  <info organisation="ratchet" module="jars"/>
  <configurations>
    <conf name="spark" description="what Spark's jobs need besides pyspark's own jars: the Kafka source"/>
    <conf name="broker" description="the embedded Kafka broker and its command-line tools"/>
    <conf name="connect" description="Debezium's connectors and a worker for them, 53 MB, which only test-all runs"/>
    <conf name="bench" description="only for the benchmarks beside Structured Streaming: over JDBC, into Delta Lake, from Avro"/>
    <conf name="flink" description="Apache Flink and its Kafka and JDBC connectors, only for `make bench`"/>
    <conf name="iceberg-sink" description="Apache Iceberg's sink for Kafka Connect and a worker for it, only for `make bench`"/>
    <!-- 3.x needs Java 21, and 17 is enough for all the rest. -->
    <conf name="registry" description="a registry of schemas with all it needs, 139 MB, for `make test-all`"/>
    <!-- Before 4.0 it looked for the object and then wrote it: of several conditional PUTs at once several succeeded. -->
    <conf name="store" description="an object store in memory, 13 MB, for the tests: S3Proxy and what that needs for it"/>
    <conf name="iceberg" description="a REST catalog of Iceberg tables, 22 MB, for `make test-all`"/>
    <!-- Iceberg has no runtime for the Spark release that pyspark brings. -->
    <conf name="lakes" description="a second Spark that reads and compacts lake tables, 254 MB, for `make test-all`"/>
    <conf name="yarn" description="Hadoop's mini cluster, for `make test-platforms`"/>
    <conf name="oldest-broker" description="Kafka 2.8 and its ZooKeeper, for `make test-oldest`"/>
  </configurations>
  <dependencies>
    <dependency org="org.apache.spark" name="spark-sql-kafka-0-10_2.13" rev="${spark.series}.0" conf="spark->default" transitive="false"/>
    <dependency org="org.apache.spark" name="spark-token-provider-kafka-0-10_2.13" rev="4.0.0" conf="spark->default" transitive="false"/>
    <dependency org="org.apache.kafka" name="kafka-clients" rev="4.3.1" conf="spark->default" transitive="false"/>
    <dependency org="org.apache.commons" name="commons-pool2" rev="2.13.1" conf="spark->default" transitive="false"/>
    <dependency org="org.apache.kafka" name="kafka_2.13" rev="4.3.1" conf="broker->default"/>
    <dependency org="org.apache.kafka" name="kafka-tools" rev="4.3.1" conf="broker->default"/>
    <dependency org="io.debezium" name="debezium-connector-postgres" rev="3.6.1.Final" conf="connect->default"/>
    <dependency org="io.debezium" name="debezium-connector-mysql" rev="3.6.1.Final" conf="connect->default"/>
    <dependency org="io.apicurio" name="apicurio-registry-utils-converter" rev="2.6.13.Final" conf="connect->default"/>
    <dependency org="org.apache.kafka" name="connect-runtime" rev="4.3.1" conf="connect->default;iceberg-sink->default"/>
    <dependency org="org.apache.iceberg" name="iceberg-kafka-connect" rev="1.12.0" conf="iceberg-sink->default"/>
    <dependency org="org.apache.iceberg" name="iceberg-parquet" rev="1.12.0" conf="iceberg-sink->default"/>
    <dependency org="org.apache.iceberg" name="iceberg-orc" rev="1.12.0" conf="iceberg-sink->default"/>
    <dependency org="org.apache.hadoop" name="hadoop-client-api" rev="3.5.0" conf="iceberg-sink->default"/>
    <dependency org="org.apache.hadoop" name="hadoop-client-runtime" rev="3.5.0" conf="iceberg-sink->default"/>
    <dependency org="org.xerial" name="sqlite-jdbc" rev="3.54.1.0" conf="iceberg-sink->default" transitive="false"/>
    <!-- Structured Streaming beside Delta Lake as a destination. -->
    <dependency org="io.delta" name="delta-spark_4.2_2.13" rev="4.4.0" conf="bench->default" transitive="false"/>
    <dependency org="io.delta" name="delta-storage" rev="4.4.0" conf="bench->default" transitive="false"/>
    <dependency org="org.apache.spark" name="spark-avro_2.13" rev="4.2.0" conf="bench->default" transitive="false"/>
    <dependency org="org.postgresql" name="postgresql" rev="42.7.8" conf="bench->default;flink->default;iceberg->default;lakes->default" transitive="false"/>
    <dependency org="org.apache.flink" name="flink-clients" rev="2.2.1" conf="flink->default"/>
    <dependency org="org.apache.flink" name="flink-streaming-java" rev="2.2.1" conf="flink->default"/>
    <dependency org="org.apache.flink" name="flink-connector-base" rev="2.2.1" conf="flink->default"/>
    <dependency org="org.apache.flink" name="flink-connector-kafka" rev="5.0.0-2.2" conf="flink->default"/>
    <dependency org="org.apache.flink" name="flink-connector-jdbc-core" rev="4.0.0-2.0" conf="flink->default"/>
    <dependency org="org.apache.flink" name="flink-connector-jdbc-postgres" rev="4.0.0-2.0" conf="flink->default"/>
    <dependency org="org.slf4j" name="slf4j-simple" rev="1.7.36" conf="flink->default"/>
    <dependency org="org.slf4j" name="slf4j-simple" rev="2.0.18" conf="iceberg-sink->default"/>
    <dependency org="io.apicurio" name="apicurio-registry-app" rev="2.6.13.Final" conf="registry->default" transitive="false">
      <artifact name="apicurio-registry-app" type="tar.gz" ext="tar.gz" m:classifier="all"/>
    </dependency>
    <dependency org="org.gaul" name="s3proxy" rev="4.0.0" conf="store->default" transitive="false"/>
    <dependency org="tools.jackson.core" name="jackson-databind" rev="3.2.1" conf="store->default" transitive="false"/>
    <dependency org="tools.jackson.core" name="jackson-core" rev="3.2.1" conf="store->default" transitive="false"/>
    <dependency org="tools.jackson.dataformat" name="jackson-dataformat-xml" rev="3.2.1" conf="store->default" transitive="false"/>
    <dependency org="com.fasterxml.jackson.core" name="jackson-annotations" rev="2.22" conf="store->default" transitive="false"/>
    <dependency org="com.fasterxml.woodstox" name="woodstox-core" rev="7.2.1" conf="store->default" transitive="false"/>
    <dependency org="org.codehaus.woodstox" name="stax2-api" rev="4.3.0" conf="store->default" transitive="false"/>
    <dependency org="com.google.guava" name="guava" rev="33.6.0-jre" conf="store->default" transitive="false"/>
    <dependency org="com.google.guava" name="failureaccess" rev="1.0.3" conf="store->default" transitive="false"/>
    <dependency org="com.google.jimfs" name="jimfs" rev="1.3.1" conf="store->default" transitive="false"/>
    <dependency org="args4j" name="args4j" rev="2.37" conf="store->default" transitive="false"/>
    <dependency org="ch.qos.logback" name="logback-classic" rev="1.6.1" conf="store->default" transitive="false"/>
    <dependency org="ch.qos.logback" name="logback-core" rev="1.6.1" conf="store->default" transitive="false"/>
    <dependency org="org.slf4j" name="slf4j-api" rev="2.0.18" conf="store->default" transitive="false"/>
    <dependency org="jakarta.servlet" name="jakarta.servlet-api" rev="6.0.0" conf="store->default" transitive="false"/>
    <!-- Iceberg's own REST catalog for tests, which keeps its tables by JDBC. -->
    <dependency org="org.apache.iceberg" name="iceberg-open-api" rev="1.11.0" conf="iceberg->default" transitive="false">
      <artifact name="iceberg-open-api" type="jar" ext="jar" m:classifier="test-fixtures"/>
    </dependency>
    <dependency org="org.apache.iceberg" name="iceberg-core" rev="1.11.0" conf="iceberg->default">
      <artifact name="iceberg-core" type="jar" ext="jar"/>
      <artifact name="iceberg-core" type="jar" ext="jar" m:classifier="tests"/>
    </dependency>
    <dependency org="org.eclipse.jetty.ee10" name="jetty-ee10-servlet" rev="12.1.14" conf="iceberg->default"/>
    <dependency org="org.eclipse.jetty.compression" name="jetty-compression-server" rev="12.1.14" conf="iceberg->default"/>
    <dependency org="org.eclipse.jetty.compression" name="jetty-compression-gzip" rev="12.1.14" conf="iceberg->default"/>
    <dependency org="org.apache.spark" name="spark-sql_2.13" rev="4.0.1" conf="lakes->default">
      <exclude org="org.rocksdb"/>
    </dependency>
    <dependency org="io.delta" name="delta-spark_2.13" rev="4.0.0" conf="lakes->default"/>
    <dependency org="org.apache.iceberg" name="iceberg-spark-runtime-4.0_2.13" rev="1.10.0" conf="lakes->default" transitive="false"/>
    <dependency org="org.apache.hadoop" name="hadoop-client-minicluster" rev="3.5.0" conf="yarn->default" transitive="false"/>
    <dependency org="org.bouncycastle" name="bcpkix-jdk18on" rev="1.78.1" conf="yarn->default"/>
    <dependency org="org.mockito" name="mockito-core" rev="4.11.0" conf="yarn->default"/>
    <dependency org="org.junit.jupiter" name="junit-jupiter-api" rev="5.13.3" conf="yarn->default"/>
    <dependency org="org.apache.kafka" name="kafka_2.13" rev="2.8.2" conf="oldest-broker->default"/>
  </dependencies>
</ivy-module>
